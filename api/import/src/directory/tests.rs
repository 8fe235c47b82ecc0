//! Directories that v2.2.5 wrote (tests/migration/README.md#fixtures), whole and corrupted.

#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

use std::{fs, path::Path, process::Command};

use nix::{
    fcntl::{FcntlArg, fcntl},
    libc,
};
use proptest::{collection::vec, prelude::*, sample::Index};

use super::*;
use crate::{
    diff::{Row, diff},
    progress::Progress,
};

pub(crate) struct Fixture(tempfile::TempDir);

impl Fixture {
    pub(crate) fn new(name: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let archive =
            format!("{}/../../tests/migration/fixtures/{name}.tar.gz", env!("CARGO_MANIFEST_DIR"));
        assert!(
            Command::new("tar")
                .args(["xzf", &archive])
                .current_dir(&dir)
                .status()
                .unwrap()
                .success()
        );
        Self(dir)
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn open(&self, nodes: &[&str]) -> anyhow::Result<Directories> {
        let workers = Workers { count: 1, progress: Progress { is_brief: true, log: None } };
        Directories::open(&Vec::from_iter(nodes.iter().map(|name| self.path(name))), &workers)
    }

    fn read(&self, nodes: &[&str]) -> Contents {
        let source = self.open(nodes).unwrap();
        let (state, mut texts) = (source.state.clone(), BTreeSet::new());
        for (channel, last_seq) in &state.snapshot.last_seqs {
            let mut seq = 0;
            while seq < *last_seq {
                for message in source.messages(channel, seq + 1, 100).unwrap() {
                    seq += 1;
                    assert_eq!(message.message_seq, seq);
                    let json = serde_json::to_string(&message).unwrap();
                    texts.extend(message.is_deleted.is_none().then(|| format!("{channel} {json}")));
                }
            }
        }
        for (channel, number) in &state.changed_streams {
            let all = source.substreams(channel, &Message::placeholder(number.clone())).unwrap();
            // Each replica stamps an event with its own clock.
            let all =
                all.into_iter().map(|it| Substream { occurred_at: it.occurred_at.signum(), ..it });
            texts.extend(all.map(|it| format!("stream {number} {it:?}")));
        }
        Contents { state, texts }
    }

    /// A node's tables, logs and manifests.
    fn files(&self, node: &str) -> Vec<PathBuf> {
        let dirs =
            nodes::DB_DIRS.map(|name| nodes::shard_dirs(&self.path(node).join(name)).unwrap());
        let all = dirs.iter().flatten().flat_map(|dir| fs::read_dir(dir).unwrap());
        let is_read = |path: &PathBuf| {
            path.metadata().unwrap().len() > 11 && !path.to_str().unwrap().contains("OPTIONS")
        };
        BTreeSet::from_iter(all.map(|entry| entry.unwrap().path()).filter(is_read))
            .into_iter()
            .collect()
    }
}

pub(crate) fn flip(path: &Path, at: usize) {
    let mut bytes = fs::read(path).unwrap();
    let at = at % bytes.len();
    bytes[at] ^= 0x10;
    fs::write(path, bytes).unwrap();
}

struct Contents {
    state: SourceState,
    /// The messages and substreams.
    texts: BTreeSet<String>,
}

impl Contents {
    fn differences(&self, other: &Self) -> Vec<String> {
        let rows = diff(&self.state.snapshot, &other.state.snapshot)
            .into_iter()
            .map(|it| format!("{it:?}"));
        rows.chain(self.texts.symmetric_difference(&other.texts).cloned()).collect()
    }

    fn missing(&self) -> String {
        self.state.findings.missing.iter().cloned().collect::<Vec<_>>().join("\n")
    }

    /// The token and the last seq of a user and a group in a slot that node 3 leads.
    fn probe(&self) -> (&str, u64) {
        let (snapshot, group) = (&self.state.snapshot, Channel { id: "probe1".into(), kind: 2 });
        (&snapshot.users["probe1"].devices[&0].token, snapshot.last_seq(&group))
    }
}

const ALL: [&str; 3] = ["1", "2", "3"];
const NONE: [&str; 0] = [];

#[test]
fn one_current_replica_is_enough() {
    let fixture = Fixture::new("cluster");
    fs::create_dir(fixture.path("empty")).unwrap();
    let healthy = fixture.read(&ALL);
    assert_eq!((healthy.probe(), healthy.missing().as_str()), (("second", 6), ""));
    assert_eq!(healthy.state.findings.warnings, BTreeSet::new());
    assert_eq!(fixture.read(&["3-old"]).probe(), ("first", 3));
    for nodes in [&["2", "2"][..], &["3-old", "1"], &["empty", "3-old", "2"]] {
        let found = fixture.read(nodes);
        assert_eq!(healthy.differences(&found), NONE, "{nodes:?}");
        // One node cannot show that it is current.
        let is_minority = nodes == ["2", "2"];
        let doubt =
            "the newest changes, such as removals, may be only on the 2 of 3 nodes that are absent";
        assert_eq!(found.missing(), if is_minority { doubt } else { "" });
        assert_eq!(found.state.findings.may_lack_removals, is_minority);
        assert!(
            found.state.findings.warnings.iter().any(|it| it.contains("of 3 nodes are absent"))
        );
    }
}

#[test]
fn writes_of_an_emptied_leader_are_named_and_left_out() {
    let found = Fixture::new("cluster").read(&["3-emptied", "1"]);
    assert_eq!(found.probe(), ("second", 6));
    for part in
        [r#""probe1" (type 2): messages 1 to 2 in"#, r#"write of device 0 of user "probe1""#]
    {
        assert!(found.missing().contains(part), "{}", found.missing());
    }
}

#[test]
fn tables_replace_lost_logs() {
    for lost in [
        "",
        "shard002/000004.sst",
        "shard002/000005.log",
        "shard004/000005.log",
        "shard005/000005.log",
        "shard007/000005.log",
    ] {
        let fixture = Fixture::new("cluster");
        let (healthy, path) = (fixture.read(&["1"]), fixture.path("1/cluster/logdb").join(lost));
        fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path)).unwrap();
        let found = fixture.read(&["1"]);
        let mut differences = healthy.differences(&found);
        // Only the logs show who was a member when a command message was sent.
        differences.retain(|it| !(it.contains("Conversation") && it.contains("____cmd")));
        assert_eq!(differences, NONE, "{lost}");
        assert!(found.missing().contains("slot "), "{}", found.missing());
    }
}

#[test]
fn logs_replace_lost_tables_and_reveal_lost_messages() {
    for lost in ["1/db", "1/db/wukongimdb/shard001"] {
        let fixture = Fixture::new("cluster");
        let healthy = fixture.read(&["1"]);
        fs::remove_dir_all(fixture.path(lost)).unwrap();
        let found = fixture.read(&["1"]);
        let changes = diff(&healthy.state.snapshot, &found.state.snapshot);
        assert!(
            changes.iter().all(|it| matches!(it.row, Row::Messages(..) | Row::Conversation(..))),
            "{changes:?}"
        );
        let [before, after] =
            [&healthy, &found].map(|it| Vec::from_iter(it.texts.range("stream".to_owned()..)));
        assert!(!before.is_empty());
        assert_eq!(before, after);
        let reason = if lost == "1/db" { "it may have messages" } else { "the tables have lost" };
        assert!(found.missing().contains(reason), "{}", found.missing());
    }
}

#[test]
fn unusable_directories_are_refused() {
    let fixture = Fixture::new("cluster");
    let error = |node| format!("{:#}", fixture.open(&[node]).err().unwrap());
    assert!(error("typo").contains("cannot read") && error("1/db").contains("no dataDir"));
    fs::write(fixture.path("1/db/wukongimdb/shard001/marker.format-version.000018.019"), "")
        .unwrap();
    assert!(error("1").contains("shard001 has Pebble format 19"));

    assert!(fixture.open(&["2", "3/db"]).is_err());
    let other = r#"{"slotCount":1,"nodes":[{"id":1001}],"slots":[{}]}"#;
    fs::write(fixture.path("3-old/cluster/config/remote.json"), other).unwrap();
    assert!(fixture.open(&["2", "3-old"]).err().unwrap().to_string().contains("another cluster"));

    let lock_as_server = |node| {
        let file =
            fs::File::create(fixture.path(node).join("cluster/logdb/shard003/LOCK")).unwrap();
        let l_type = libc::F_WRLCK.try_into().unwrap();
        let whole = libc::flock { l_type, l_whence: 0, l_start: 0, l_len: 0, l_pid: 0 };
        fcntl(&file, FcntlArg::F_SETLK(&whole)).map(|_| file)
    };
    let _server = lock_as_server("2").unwrap();
    assert!(error("2").contains("locked by a running WuKongIM"));
    let _import = fixture.open(&["3"]).unwrap();
    assert!(lock_as_server("3").is_err());
}

#[test]
fn fuzz_target_reads_real_files() {
    let fixture = Fixture::new("cluster");
    for path in fixture.files("1").iter().step_by(5) {
        let data = [vec![7], fs::read(path).unwrap()].concat();
        crate::fuzzing::read_node(&fixture.path("scratch"), &data).unwrap();
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(std::env::var("JINDOU_CASES").map_or(8, |it| it.parse().unwrap())))]

    #[test]
    fn corruption_is_repaired_or_reported(faults in vec(any::<(Index, Option<usize>)>(), 1..5)) {
        let fixture = Fixture::new("cluster");
        let (healthy, mut files) = (fixture.read(&["1"]), fixture.files("1"));
        for (index, at) in faults {
            let path = files.remove(index.index(files.len()));
            at.map_or_else(|| fs::remove_file(&path).unwrap(), |at| flip(&path, at));
        }
        let repaired = fixture.read(&["1", "2"]);
        prop_assert_eq!(healthy.differences(&repaired), NONE);
        prop_assert_eq!(repaired.missing(), "");
        let alone = fixture.read(&["1"]);
        if alone.missing().is_empty() {
            prop_assert_eq!(healthy.differences(&alone), NONE);
        }
    }
}
