//! Saves and loads histories as JSON Lines, grouped by record type.

use std::{
    fs::File,
    io::{self, BufRead, BufReader, BufWriter, Write},
    path::Path,
};

use serde::{Deserialize, Serialize};

use super::{
    AccessLog, Attempt, ChangeLog, Conversation, Erasure, Fault, ForcedRecovery, History,
    HookStall, LeaderChange, Listing, Logout, Membership, Offline, Placement, Position, Presence,
    Probe, Push, Read, RequestTimeout, RoomLog, Session, Status, Stream, Unacked,
};

/// Bytes as base64 text.
pub mod base64 {
    use ::base64::{Engine, prelude::BASE64_STANDARD};
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    pub fn serialize<S: Serializer>(bytes: &[u8], to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&BASE64_STANDARD.encode(bytes))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<u8>, D::Error> {
        let text = String::deserialize(from)?;
        BASE64_STANDARD.decode(text).map_err(D::Error::custom)
    }
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Line {
    Attempt(Attempt),
    Read(Read),
    Push(Push),
    Session(Session),
    Membership(Membership),
    Position(Position),
    Conversation(Conversation),
    Presence(Presence),
    Fault(Fault),
    Recovery(ForcedRecovery),
    HookStall(HookStall),
    LeaderChange(LeaderChange),
    RepeatedLogin { at: u64 },
    Reconnection { at: u64 },
    Rerouted { id: i64 },
    Silence(RequestTimeout),
    Probe(Probe),
    Spread(Placement),
    Listing(Listing),
    Stream(Stream),
    Status(Status),
    Logout(Logout),
    Unacked(Unacked),
    Offline(Offline),
    NeverOnline(String),
    Changes(ChangeLog),
    Room(RoomLog),
    Erasure(Erasure),
    Access(AccessLog),
    Settled(u64),
}

/// Writes a history.
pub fn save(history: &History, path: &Path) -> io::Result<()> {
    let history = history.clone();
    let lines = (history.attempts.into_iter().map(Line::Attempt))
        .chain(history.reads.into_iter().map(Line::Read))
        .chain(history.pushes.into_iter().map(Line::Push))
        .chain(history.sessions.into_iter().map(Line::Session))
        .chain(history.memberships.into_iter().map(Line::Membership))
        .chain(history.positions.into_iter().map(Line::Position))
        .chain(history.conversations.into_iter().map(Line::Conversation))
        .chain(history.presences.into_iter().map(Line::Presence))
        .chain(history.faults.into_iter().map(Line::Fault))
        .chain(history.recoveries.into_iter().map(Line::Recovery))
        .chain(history.hook_stalls.into_iter().map(Line::HookStall))
        .chain(history.leader_changes.into_iter().map(Line::LeaderChange))
        .chain(history.repeated_logins.into_iter().map(|at| Line::RepeatedLogin { at }))
        .chain(history.reconnections.into_iter().map(|at| Line::Reconnection { at }))
        .chain(history.rerouted.into_iter().map(|id| Line::Rerouted { id }))
        .chain(history.silences.into_iter().map(Line::Silence))
        .chain(history.probes.into_iter().map(Line::Probe))
        .chain(history.spreads.into_iter().map(Line::Spread))
        .chain(history.listings.into_iter().map(Line::Listing))
        .chain(history.streams.into_iter().map(Line::Stream))
        .chain(history.statuses.into_iter().map(Line::Status))
        .chain(history.logouts.into_iter().map(Line::Logout))
        .chain(history.unacked.into_iter().map(Line::Unacked))
        .chain(history.offline.into_iter().map(Line::Offline))
        .chain(history.never_online.into_iter().map(Line::NeverOnline))
        .chain(history.erasures.into_iter().map(Line::Erasure))
        .chain([
            Line::Changes(history.changes),
            Line::Room(history.room),
            Line::Access(history.access),
            Line::Settled(history.settled),
        ]);
    let mut out = BufWriter::new(File::create(path)?);
    for line in lines {
        serde_json::to_writer(&mut out, &line)?;
        out.write_all(b"\n")?;
    }
    out.flush()
}

/// Reads a history back.
pub fn load(path: &Path) -> io::Result<History> {
    let mut history = History::default();
    for line in BufReader::new(File::open(path)?).lines() {
        match serde_json::from_str(&line?)? {
            Line::Attempt(one) => history.attempts.push(one),
            Line::Read(one) => history.reads.push(one),
            Line::Push(one) => history.pushes.push(one),
            Line::Session(one) => history.sessions.push(one),
            Line::Membership(one) => history.memberships.push(one),
            Line::Position(one) => history.positions.push(one),
            Line::Conversation(one) => history.conversations.push(one),
            Line::Presence(one) => history.presences.push(one),
            Line::Fault(one) => history.faults.push(one),
            Line::Recovery(one) => history.recoveries.push(one),
            Line::HookStall(one) => history.hook_stalls.push(one),
            Line::LeaderChange(one) => history.leader_changes.push(one),
            Line::RepeatedLogin { at } => history.repeated_logins.push(at),
            Line::Reconnection { at } => history.reconnections.push(at),
            Line::Rerouted { id } => history.rerouted.push(id),
            Line::Silence(one) => history.silences.push(one),
            Line::Probe(one) => history.probes.push(one),
            Line::Spread(one) => history.spreads.push(one),
            Line::Listing(one) => history.listings.push(one),
            Line::Stream(one) => history.streams.push(one),
            Line::Status(one) => history.statuses.push(one),
            Line::Logout(one) => history.logouts.push(one),
            Line::Unacked(one) => history.unacked.push(one),
            Line::Offline(one) => history.offline.push(one),
            Line::NeverOnline(uid) => history.never_online.push(uid),
            Line::Changes(log) => history.changes = log,
            Line::Room(log) => history.room = log,
            Line::Erasure(one) => history.erasures.push(one),
            Line::Access(log) => history.access = log,
            Line::Settled(at) => history.settled = at,
        }
    }
    Ok(history)
}
