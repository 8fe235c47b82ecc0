//! Tests on directories with a few rows, for states that v2.2.5 reaches only by chance.

#![expect(clippy::unwrap_used, reason = "tests")]

use std::fs;

use serde_json::json;

use self::Change::{Add, Hide, Join, Leave, Lost, Place, Put, Remove};
use super::{nodes::DB_DIRS, rows::channel_hash, slots::slot_hash, *};
use crate::{model::List, progress::Progress};

/// All times are milliseconds after this one.
const START_MS: u64 = 1_800_000_000_000;
const SNOWFLAKE_EPOCH_MS: u64 = 1_288_834_974_657;

/// A log entry about the user `u` in the group `g`. Its first field is its time.
#[derive(Clone, Copy, Debug)]
enum Change {
    /// With the read position.
    Put(u64, u64),
    /// Creates the conversation unless it exists.
    Add(u64),
    /// With the deletion position.
    Hide(u64, u64),
    Remove(u64),
    Join(u64),
    Leave(u64),
    /// Places the group on these nodes.
    Place(u64, [u64; 3]),
    Lost,
}

/// A conversation's creation time, update time, read position and deletion position.
type Stored = [u64; 4];

fn group() -> Channel {
    Channel { id: "g".into(), kind: 2 }
}

fn number(value: u64) -> Vec<u8> {
    value.to_be_bytes().into()
}

fn time(ms: u64) -> Vec<u8> {
    number((START_MS + ms) * 1_000_000)
}

fn sized(bytes: &[u8]) -> Vec<u8> {
    [&u16::try_from(bytes.len()).unwrap().to_be_bytes(), bytes].concat()
}

impl Change {
    /// The time, the command's type and its arguments.
    fn encode(self) -> Option<(u64, u8, Vec<u8>)> {
        let (uid, group, one) = (sized(b"u"), [sized(b"g"), vec![2]].concat(), vec![0, 0, 0, 1]);
        let conversations = |ms, read_to| {
            let head = [number(1), uid.clone(), vec![0], group.clone(), vec![0; 4]].concat();
            [vec![0, 1], sized(&[head, number(read_to), time(ms), time(ms)].concat())].concat()
        };
        Some(match self {
            Put(ms, read_to) => (ms, 33, conversations(ms, read_to)),
            Add(ms) => (ms, 40, conversations(ms, 0)),
            Hide(ms, seq) => (ms, 41, [uid, group, number(seq)].concat()),
            Remove(ms) => (ms, 21, [uid, group].concat()),
            Join(ms) => {
                let member = [vec![0; 10], uid, time(ms), time(ms)].concat();
                (ms, 7, [group, one, sized(&member)].concat())
            }
            Leave(ms) => (ms, 8, [group, one, uid].concat()),
            Place(ms, ids) => {
                let replicas = [vec![0, 3, 0, 3], ids.map(number).concat(), vec![0; 10]].concat();
                (ms, 28, [group.clone(), vec![0, 1], group, replicas].concat())
            }
            Lost => return None,
        })
    }
}

#[derive(Clone, Default)]
struct Node {
    tables: Vec<(Vec<u8>, Vec<u8>)>,
    logs: Vec<(Vec<u8>, Vec<u8>)>,
    /// The one of its two databases with tables whose manifest is lost.
    corrupt: Option<u64>,
}

impl Node {
    /// `delay_ms` is the time from each entry's proposal until this node stored it.
    fn log(mut self, slot: u32, changes: &[Change], delay_ms: u64) -> Self {
        for (index, change) in (1..).zip(changes) {
            let Some((ms, kind, args)) = change.encode() else { continue };
            let id = number((START_MS + ms - SNOWFLAKE_EPOCH_MS) << 22);
            let entry = [id, number(index), vec![0; 4], vec![0, 1, 0, kind], args];
            let key = [vec![1, 1, 0, 0], number(slot_hash(slot)), number(index)].concat();
            self.logs.push((key, [entry.concat(), time(ms + delay_ms)].concat()));
        }
        self
    }

    fn row(mut self, table: u8, columns: Vec<(u8, Vec<u8>)>) -> Self {
        let row = [rows::table(table).into(), number(channel_hash(&group())), number(1)].concat();
        let key = |column| [&row[..], &[table, column]].concat();
        self.tables.extend(columns.into_iter().map(|(column, value)| (key(column), value)));
        self
    }

    fn conversation(self, [created, updated, read_to, deleted_to]: Stored) -> Self {
        let names = [(1, b"u".into()), (2, b"g".into()), (3, vec![2])];
        let rest = (6..).zip([number(read_to), time(created), time(updated), number(deleted_to)]);
        self.row(9, names.into_iter().chain(rest).collect())
    }
}

/// Writes an empty manifest, and a write-ahead log with one batch.
fn write_db(dir: &std::path::Path, entries: &[(Vec<u8>, Vec<u8>)], is_corrupt: bool) {
    let mut batch = [&[0; 8][..], &u32::try_from(entries.len()).unwrap().to_le_bytes()].concat();
    for (key, value) in entries {
        batch.push(1);
        for bytes in [key, value] {
            // A varint of one byte.
            batch.push(i8::try_from(bytes.len()).unwrap().cast_unsigned());
            batch.extend(bytes);
        }
    }
    let chunk = [&[5, 0, 0, 0, 0][..], &batch].concat();
    let sum = crc32c::crc32c(&chunk).rotate_right(15).wrapping_add(0xa282_ead8).to_le_bytes();
    let size = u16::try_from(batch.len()).unwrap().to_le_bytes();
    fs::create_dir_all(dir).unwrap();
    fs::write(dir.join("000000.log"), [&sum[..], &size, &chunk].concat()).unwrap();
    if !is_corrupt {
        fs::write(dir.join("MANIFEST-000001"), "").unwrap();
    }
}

/// Reads directories of a cluster of four nodes. Slot `n` is on all but node `n + 1`.
fn read(nodes: &[Node]) -> SourceState {
    let top = tempfile::tempdir().unwrap();
    let slots = (0..4).map(
        |id| json!({"id": id, "replicas": Vec::from_iter((1..=4).filter(|node| *node != id + 1))}),
    );
    let ids = [1, 2, 3, 4].map(|id| json!({"id": id}));
    let topology = json!({"slotCount": 4, "nodes": ids, "slots": Vec::from_iter(slots)});
    let mut dirs = Vec::new();
    for (name, node) in nodes.iter().enumerate() {
        let dir = dirs.push_mut(top.path().join(name.to_string()));
        let [tables, logs] = DB_DIRS.map(|name| dir.join(name));
        write_db(&tables.join("shard000"), &node.tables, node.corrupt == Some(0));
        write_db(&tables.join("shard001"), &[], node.corrupt == Some(1));
        write_db(&logs.join("shard000"), &node.logs, false);
        fs::create_dir_all(dir.join("cluster/config")).unwrap();
        fs::write(dir.join("cluster/config/remote.json"), topology.to_string()).unwrap();
    }
    let workers = Workers { count: 1, progress: Progress { is_brief: true, log: None } };
    Directories::open(&dirs, &workers).unwrap().state
}

fn conversation(nodes: &[Node]) -> Option<Stored> {
    let row = *read(nodes).snapshot.conversation("u", &group())?;
    let [created, updated] =
        [row.created_ms, row.updated_ms].map(|ms| ms.cast_unsigned() - START_MS);
    Some([created, updated, row.read_to, row.deleted_to])
}

#[test]
fn removal_that_a_node_fetched_late_hides_no_later_row() {
    let log = [Put(1, 0), Join(2), Remove(3), Leave(4), Put(5, 1)];
    let member = vec![(1, b"u".into()), (2, time(6)), (3, time(6))];
    let tables = Node::default().conversation([5, 7, 4, 0]).row(4, member);
    let nodes = [Node::default().log(0, &log, 60_000), tables];
    assert_eq!(conversation(&nodes), Some([5, 7, 4, 0]));
    assert!(
        read(&nodes).snapshot.channels.values().any(|it| it.list(List::Subscribers).len() == 1)
    );
}
