//! Pins the rkyv layouts of log entries, stored rows and peer messages.
//!
//! rkyv depends on the order of variants and fields, and on the size of an enum's largest variant.
//! Each line of `tests/golden/rkyv.tsv` has a type, released bytes, and the start of their `Debug`
//! output. Add a line for a new variant and update the last column after a rename. Never change
//! the bytes.

#![expect(clippy::unwrap_used, reason = "tests")]

use std::fmt::Debug;

use jindou_core::{entry::Command, model::webhook_event::WebhookRecord, peer::envelope::Envelope};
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
fn released_rkyv_layouts_are_unchanged() {
    let mut mismatches = Vec::new();
    for (number, line) in (1..).zip(include_str!("../tests/golden/rkyv.tsv").lines()) {
        let [kind, hex, expected] = line.split('\t').collect::<Vec<_>>().try_into().unwrap();
        let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
        let bytes: Vec<u8> = (0..hex.len()).step_by(2).map(byte).collect();
        let result = match kind {
            "commands" => round_trip::<Vec<Command>>(&bytes),
            "webhook-event" => round_trip::<WebhookRecord>(&bytes),
            "envelope" => round_trip::<Envelope>(&bytes),
            "raft-request" => round_trip::<RaftRequest>(&bytes),
            "raft-response" => round_trip::<RaftResponse>(&bytes),
            "membership" => round_trip::<WireStoredMembership>(&bytes),
            _ => panic!("line {number}: unknown type {kind}"),
        };
        let (decoded, encoded) = result.unwrap_or_else(|error| panic!("line {number}: {error}"));
        assert_eq!(encoded, bytes, "line {number}: the encoding has changed");
        if !decoded.starts_with(expected) {
            mismatches.push(format!("line {number} decodes to {decoded}"));
        }
    }
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}
