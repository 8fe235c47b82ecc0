//! Fuzzes the decoding of Raft entries and outbox rows with arbitrary bytes and mutated encodings.

use jindou_core::entry::{DedupeWindow, Entry, EntryHeader, decode_changes, encode_changes};

use crate::fuzz::{
    commands::{change, command},
    input::Input,
};

/// Runs one fuzz case.
pub fn run(data: &[u8]) {
    let Some((&choice, rest)) = data.split_first() else {
        return;
    };
    if choice & 1 == 0 {
        return check(rest);
    }
    let mut input = Input(rest);
    let count = input.byte() % 4;
    let encoded = if choice & 2 == 0 {
        let (proposer, proposal) = (input.number(), input.number());
        let window = DedupeWindow { count_max: input.number(), ms: input.number() };
        let head = EntryHeader { proposer, proposal, time_ms: -1, window };
        let commands = (0..count).map(|_| command(&mut input)).collect();
        let entry = Entry { head, commands };
        let bytes = entry.encode().expect("an entry can be written");
        assert_eq!(Entry::decode(&bytes).expect("valid encoding"), entry);
        bytes
    } else {
        let changes = (0..count).map(|_| change(&mut input)).collect();
        let bytes = encode_changes(&changes).expect("changes can be written");
        assert_eq!(decode_changes(&bytes).expect("valid encoding"), changes);
        bytes
    };
    let mut bytes = encoded.to_vec();
    while !input.is_empty() && !bytes.is_empty() {
        let offset = usize::try_from(input.number()).unwrap_or(0) % bytes.len();
        match input.byte() {
            // Truncate.
            0 => bytes.truncate(offset),
            value => {
                let offset = bytes.len() - 1 - offset;
                bytes[offset] = bytes[offset].wrapping_add(value);
            }
        }
    }
    check(&bytes);
}

/// Any input must either fail to decode or round-trip.
fn check(bytes: &[u8]) {
    let entry = Entry::decode(bytes).ok();
    if let Some(entry) = &entry {
        assert_eq!(EntryHeader::decode(bytes), Some(entry.head));
        let reencoded = entry.encode().expect("a decoded entry re-encodes");
        assert_eq!(&Entry::decode(&reencoded).expect("valid encoding"), entry);
    }
    let changes = decode_changes(bytes).ok();
    if let Some(changes) = &changes {
        let reencoded = encode_changes(changes).expect("decoded changes re-encode");
        assert_eq!(&decode_changes(&reencoded).expect("valid encoding"), changes);
    }
    // Decoding must not depend on alignment.
    let shifted = [&[0], bytes].concat();
    let shifted = shifted.get(1..).expect("one byte was prepended");
    assert_eq!(Entry::decode(shifted).ok(), entry);
    assert_eq!(decode_changes(shifted).ok(), changes);
}
