//! Pins the rkyv layouts of log entries, stored rows and peer messages.
//!
//! rkyv depends on the order of variants and fields, and on the size of an enum's largest variant.
//! Each line of `tests/golden/rkyv.tsv` has a type, released bytes, and the start of their `Debug`
//! output. `rkyv-new.tsv` has the same for what the previous release lacks. Add a line to that file
//! for a new variant, and update the last column after a rename. Never change released bytes.

#![expect(clippy::unwrap_used, reason = "tests")]

use std::fmt::Debug;

use jindou_core::{
    entry::Command,
    model::webhook_event::WebhookRecord,
    peer::{
        envelope::{Envelope, ShardRequest},
        link,
    },
    release::format,
};
use rkyv::{
    Deserialize, Serialize,
    api::high::{HighDeserializer, HighSerializer, HighValidator},
    bytecheck::CheckBytes,
    rancor::Error,
    ser::allocator::ArenaHandle,
    util::AlignedVec,
};

use crate::codec::{
    frame::{RaftRequest, RaftResponse},
    wire::WireStoredMembership,
};

const RELEASED: &str = include_str!("../tests/golden/rkyv.tsv");
const NEW: &str = include_str!("../tests/golden/rkyv-new.tsv");

struct Sample {
    kind: &'static str,
    bytes: Vec<u8>,
    debug: &'static str,
}

fn samples(file: &'static str) -> impl Iterator<Item = Sample> {
    file.lines().map(|line| {
        let [kind, hex, debug] = line.split('\t').collect::<Vec<_>>().try_into().unwrap();
        let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
        Sample { kind, bytes: (0..hex.len()).step_by(2).map(byte).collect(), debug }
    })
}

/// Decodes `bytes`, and returns the value's `Debug` output and its encoding.
fn round_trip<T>(bytes: &[u8]) -> Result<(String, Vec<u8>), Error>
where
    T: Debug + for<'a> Serialize<HighSerializer<AlignedVec, ArenaHandle<'a>, Error>>,
    T::Archived:
        for<'a> CheckBytes<HighValidator<'a, Error>> + Deserialize<T, HighDeserializer<Error>>,
{
    let value = rkyv::from_bytes::<T, Error>(bytes)?;
    Ok((format!("{value:?}"), rkyv::to_bytes::<Error>(&value)?.to_vec()))
}

#[test]
fn rkyv_layouts_are_unchanged() {
    let mut mismatches = Vec::new();
    for Sample { kind, bytes, debug } in samples(RELEASED).chain(samples(NEW)) {
        let result = match kind {
            "commands" => round_trip::<Vec<Command>>(&bytes),
            "webhook-event" => round_trip::<WebhookRecord>(&bytes),
            "envelope" => round_trip::<Envelope>(&bytes),
            "raft-request" => round_trip::<RaftRequest>(&bytes),
            "raft-response" => round_trip::<RaftResponse>(&bytes),
            "membership" => round_trip::<WireStoredMembership>(&bytes),
            _ => panic!("unknown type {kind}"),
        };
        let (decoded, encoded) = result.unwrap_or_else(|error| panic!("{debug}: {error}"));
        assert_eq!(encoded, bytes, "the encoding has changed: {debug}");
        if !decoded.starts_with(debug) {
            mismatches.push(format!("{debug}\n  decodes to {decoded}"));
        }
    }
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}

/// A definition without a `format` counts as released. Only this test finds a forgotten one in a
/// nested enum.
#[test]
fn only_new_commands_and_envelopes_wait_for_the_new_format() {
    for (file, is_released) in [(RELEASED, true), (NEW, false)] {
        for Sample { kind, bytes, debug } in samples(file) {
            if kind == "commands" {
                let commands = rkyv::from_bytes::<Vec<Command>, Error>(&bytes).unwrap();
                let required = commands.iter().map(Command::format).max().unwrap_or_default();
                assert_eq!(required <= format::RELEASED, is_released, "{debug}");
            } else if kind == "envelope" {
                let envelope = rkyv::from_bytes::<Envelope, Error>(&bytes).unwrap();
                if !is_node_local(&envelope) {
                    assert_eq!(link::is_released(&envelope), is_released, "{debug}");
                }
            }
        }
    }
}

fn is_node_local(envelope: &Envelope) -> bool {
    let Envelope::Request { request, .. } = envelope else { return false };
    matches!(&**request, ShardRequest::Api(request) if request.format() == format::NODE_LOCAL)
}
