//! The encodings. Released backups must stay readable, so the bytes here must not change.

use std::{fs, path::Path};

use proptest::{collection::vec, prelude::*};

use super::{FULL, Fixture, KEEP_ONE};
use crate::{
    Dependency, Entry, Error, Record, Sink, SinkError, Target, entries, fuzzing, plan, records,
    repository,
    repository::{Config, Repository},
    restore,
    time::{is_id, new_id},
};

const BACKUP: &str = "20260102T030405Z-0000000a";
const RUN: &str = "20260102T030405Z-0000000b";
const CLUSTER: &str = r#"{"cluster_id":"c","content_epoch":0,"raft_groups":1,"slots":64,
    "record_version":1,"server_version":"1.0.0"}"#;
const MANIFEST: &str = r#"{"version":1,"body":{
    "info":{"id":"BACKUP","parent":null,"cluster":CLUSTER,"started_ms":1,"finished_ms":3,
        "records":2,"data_bytes":3,"stored_bytes":0},
    "chain_length":2,"chain_started_ms":1,
    "snapshots":[{"index":4,"digest":{"records":2,"bytes":3,"hash":HASH},
        "layers":[{"name":"BACKUP/group0-0","objects":1},{"name":"BACKUP/group0-1","objects":1}]}],
    "feed":{"name":"BACKUP/feed","objects":1},"checkpoint":{"time_ms":2,"cut":[5]}}}"#;
const RUN_DOCUMENT: &str = r#"{"version":1,"body":{"id":"RUN","cluster":CLUSTER,
    "start":{"time_ms":2,"cut":[5]},"end":{"time_ms":512,"cut":[6]},"newest_entry_ms":300,
    "feed":{"name":"RUN/archive","objects":1}}}"#;

impl Sink for Vec<String> {
    fn snapshot_record(&mut self, _: u16, key: &[u8], value: &[u8]) -> Result<(), SinkError> {
        self.push(format!("{}={}", key.escape_ascii(), value.escape_ascii()));
        Ok(())
    }

    fn entry(&mut self, _: u16, entry: &Entry<'_>) -> Result<(), SinkError> {
        self.push(format!("{} {} {:?}", entry.index, entry.time_ms, entry.dependencies));
        Ok(())
    }
}

#[test]
fn version_1_restores_and_later_versions_are_rejected() {
    let fixture = Fixture::new(0);
    let parts: [&[u8]; 4] = [b"b", b"2", b"c", b""];
    let hash = parts.iter().fold(0, |seed, part| xxhash_rust::xxh3::xxh3_64_with_seed(part, seed));
    let fill = |text: &str| {
        let text = text.replace("BACKUP", BACKUP).replace("RUN", RUN);
        text.replace("CLUSTER", CLUSTER).replace("HASH", &hash.to_string())
    };
    let put = |name, data: &[u8]| fixture.repository.put(&fill(name), data).unwrap();
    put("backups/BACKUP", fill(MANIFEST).as_bytes());
    put("archive/RUN", fill(RUN_DOCUMENT).as_bytes());
    put("data/BACKUP/group0-0.000000", b"\x01\x02a1\x01\x02b2");
    put("data/BACKUP/group0-1.000000", b"\x01\x00a\x01\x01c");
    put("data/BACKUP/feed.000000", &[2, 8, 0, 0, 5, 1, 1, 0, 0, 4, 0]);
    let page = [2, 12, 0, 0, 6, 0xac, 2, 1, 1, 0, 4, 3, 1, 0, b'b'];
    let checkpoint = [0, 17, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 0, 6];
    put("data/RUN/archive.000000", &[&page[..], &checkpoint[..]].concat());
    let expected = [
        "b=2",
        "c=",
        "5 1 [Received { source: 0, index: 4 }]",
        "6 300 [Confirmed { target: 0, index: 4 }]",
    ];
    for (time_ms, count) in [(299, 3), (300, 4)] {
        let mut restored = Vec::<String>::new();
        let plan = plan(&fixture.repository, &Target::Time(time_ms)).unwrap();
        restore(&fixture.repository, &plan, &mut restored, &()).unwrap();
        assert_eq!(restored, expected[..count]);
    }
    put("backups/BACKUP", br#"{"version":3}"#);
    let result = plan(&fixture.repository, &Target::Latest);
    assert!(matches!(result, Err(Error::Repository(repository::Error::UnsupportedVersion(3)))));
}

/// A copy of a destination that a release wrote.
fn destination_of(release: &str) -> Fixture {
    fn copy(from: &Path, to: &Path) {
        for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
            let target = to.join(entry.file_name());
            if entry.path().is_dir() {
                fs::create_dir(&target).unwrap();
                copy(&entry.path(), &target);
            } else {
                fs::write(target, fs::read(entry.path()).unwrap()).unwrap();
            }
        }
    }
    let mut fixture = Fixture::new(1);
    let released = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/tests/fixtures").join(release);
    copy(&released, fixture.directory.path());
    let repository = Repository::open(&Config::directory(fixture.directory.path())).unwrap();
    fixture.repository = repository.with_faults(fixture.bucket.clone());
    fixture
}

/// Two backups and two runs of a node that received five messages.
#[test]
fn destination_of_release_0_3_0_is_restored_adopted_and_pruned() {
    const END_MS: u64 = 1_798_588_130_909;
    let fixture = destination_of("0.3.0");
    fixture.model.state().clock_ms = END_MS + 1000;
    fixture.advance(0);
    let restored_bytes = |target| {
        let plan = plan(&fixture.repository, &target).unwrap();
        restore(&fixture.repository, &plan, &mut Vec::new(), &()).unwrap().bytes
    };
    let listing = fixture.check();
    assert_eq!((listing.windows.len(), listing.latest_ms), (1, Some(END_MS)));
    assert_eq!((fixture.verify().objects, restored_bytes(Target::Latest)), (7, 3218));
    assert!(restored_bytes(Target::Time(END_MS - 5000)) > 0);

    assert!(matches!(fixture.create(&FULL, &()), Err(Error::OtherCluster { .. })));
    fixture.model.state().cluster.cluster_id = listing.owner.unwrap();
    fixture.archive(2, |_| ());
    assert_eq!(restored_bytes(Target::Time(END_MS)), 3218);
    fixture.advance(3 * crate::time::HOUR_MS);
    fixture.archive(1, |_| ());
    assert_eq!(fixture.prune(&KEEP_ONE).removed.len(), 2);
    assert!(
        !fixture
            .objects("")
            .iter()
            .any(|name| name.contains("06215f10") || name.contains("048c0c20"))
    );
    fixture.assert_intact();
}

/// A full backup, an incremental one and the archive of a node that received a few messages.
#[test]
fn destination_of_release_0_4_0_is_restored() {
    let fixture = destination_of("0.4.0");
    let listing = fixture.check();
    assert_eq!((listing.backups.len(), listing.windows.len()), (2, 1));
    assert_eq!(listing.problems, []);
    fixture.assert_intact();
    let backups = listing.backups.iter().map(|backup| Target::Backup(backup.id.clone()));
    for target in backups.chain([Target::Time(listing.latest_ms.unwrap()), Target::Latest]) {
        let (mut restored, plan) = (Vec::new(), plan(&fixture.repository, &target).unwrap());
        restore(&fixture.repository, &plan, &mut restored, &()).unwrap();
        assert!(restored.iter().any(|record: &String| record.contains("first message")));
    }
    assert!(matches!(fixture.create(&FULL, &()), Err(Error::OtherCluster { .. })));
}

#[test]
fn ids_start_with_their_time() {
    let id = new_id(1_767_323_045_678);
    assert!(is_id(&id) && id.starts_with("20260102T030405Z-"), "{id}");
}

proptest! {
    #[test]
    fn entries_round_trip_and_truncation_is_detected(
        (index, time_ms, source) in any::<(u64, u64, u16)>(),
        (key, value) in any::<(Vec<u8>, Option<Vec<u8>>)>(),
        removed in 1..8usize,
    ) {
        let record = Record { key: &key, value: value.as_deref() };
        let (mut encoded, mut page) = (Vec::new(), Vec::new());
        record.encode(&mut encoded);
        assert_eq!(Vec::from_iter(records(&encoded)), [Ok(record)]);
        let dependencies = vec![Dependency::Received { source, index }];
        let entry = Entry { index, time_ms, dependencies, records: &encoded };
        entry.encode(&mut page);
        assert_eq!(Vec::from_iter(entries(&page)), [Ok(entry)]);
        assert_eq!(Vec::from_iter(entries(&page[..page.len() - removed])), [Err(crate::Malformed)]);
    }

    #[test]
    fn decoders_accept_only_their_own_encoding(
        data in vec(prop_oneof![4 => 0..3u8, 1 => Just(0xff), 1 => any::<u8>()], 0..200),
    ) {
        fuzzing::decode(&data);
    }
}
