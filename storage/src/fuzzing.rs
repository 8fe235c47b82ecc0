//! Fuzzing entry points that feed arbitrary bytes to every storage decoder. Used by
//! `fuzz/fuzz_targets/stored.rs` and the tests below.

#![expect(clippy::expect_used, reason = "fuzz targets report failures by panicking")]

use bytes::Bytes;
use jindou_core::model::id::RaftGroupId;

use crate::{
    backup::record,
    disk::{scrub::Progress, sync_marker},
    fjall_internals::{
        blob, data_files,
        journal::{
            self,
            salvage::{AtGap, Salvaged},
        },
        manifest,
    },
    keyspace::{
        self, Stored, Table, commit,
        index::{lookup, prefix_filter},
        legacy_install,
        raft_log::{log_entry, log_generation, log_meta, log_relocated},
    },
    raft_log::wal::records,
    state::snapshot::chunk,
};

/// Decodes a key and value in every row format, and checks that decoded rows round-trip.
pub fn row(key: &[u8], value: &[u8]) {
    for table in Table::ALL {
        let Ok((raft_group, stored)) = keyspace::decode(table, key, value) else {
            continue;
        };
        let raw = match &stored {
            Stored::Row(row) => {
                keyspace::encode(raft_group, row).expect("a decoded row must encode")
            }
            Stored::Applied(applied) => keyspace::encode_applied(raft_group, *applied),
        };
        let value = raw.value.expect("a decoded row has a value");
        let (raft_group_again, again) =
            keyspace::decode(raw.table, &raw.key, &value).expect("an encoded row must decode");
        assert_eq!(raft_group_again, raft_group);
        assert_eq!(format!("{again:?}"), format!("{stored:?}"));
    }
    for row in [Some(value), None].into_iter().flat_map(|value| record::decode(key, value)) {
        // Encoding rejects oversized names.
        if let Ok(encoded) = record::encode(&row) {
            let (key, value) = encoded.expect("a decoded row has a record");
            let again = record::decode(&key, value.as_deref()).expect("a record must decode");
            assert_eq!(format!("{again:?}"), format!("{row:?}"));
        }
    }
    let _ = (
        legacy_install::parse_key(key),
        legacy_install::decode(value),
        keyspace::run::decode(key, value),
    );
    let _ = (lookup::parse_number(key), lookup::decode(value).map(Iterator::count));
    let _ = lookup::IndexPartition::decode(value);
    let _ = (
        prefix_filter::FilterWord::decode(key, value),
        Table::ALL.map(|table| prefix_filter::prefix_of(table, key)),
    );
    let _ =
        (log_entry::parse_key(key), log_relocated::parse_key(key), log_relocated::decode(value));
    let _ = (log_meta::parse_key(key), log_meta::decode(value), log_meta::decode_purged(value));
    let _ = (log_generation::decode(value), commit::decode(value), log_meta::decode_wal(value));
}

/// Decodes the bytes in every file format: snapshot chunk, journal, manifest, sync marker, WAL and
/// blob.
pub fn file(bytes: &[u8]) {
    let _ = chunk::parse(bytes, RaftGroupId(0), 0);
    let _ = (manifest::parse(bytes), sync_marker::decode(bytes));
    let salt = bytes.first_chunk().map_or(0, |salt| u64::from_be_bytes(*salt));
    let _ = records(&Bytes::copy_from_slice(bytes), salt);
    let _ =
        (data_files::parse("".as_ref(), bytes), Progress::parse(&String::from_utf8_lossy(bytes)));
    let _ = (blob::parse_pointer(bytes), blob::decode(bytes, &[], salt));
    let _ = [AtGap::Stop, AtGap::Skip].map(|at_gap| Salvaged::default().add(bytes, at_gap));
    let mut rest = bytes;
    while let Ok(Some(size)) = journal::batch_size(&mut rest) {
        assert!(size >= 26);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::strategies::any_row;

    proptest! {
        #[test]
        fn mutated_row_is_rejected_or_round_trips(
            raft_group: u16, any in any_row(), place: prop::sample::Index, change: u8,
        ) {
            let raw = keyspace::encode(RaftGroupId(raft_group), &any).expect("it fits");
            let mut value = raw.value.unwrap_or_default();
            let mut key = raw.key;
            let at = place.index(key.len() + value.len());
            if let Some(byte) = key.iter_mut().chain(&mut value).nth(at) {
                *byte ^= change;
            }
            row(&key, &value);
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes: Vec<u8>) {
            file(&bytes);
            row(&bytes, &bytes);
        }
    }
}
