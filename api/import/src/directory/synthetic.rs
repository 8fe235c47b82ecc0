//! Tests on directories with a few rows, for states that v2.2.5 reaches only by chance.

#![expect(clippy::unwrap_used, reason = "tests")]

use std::fs;

use proptest::{collection::vec, prelude::*};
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

/// Gives each row to one node, in both orders.
#[track_caller]
fn assert_merges(log: &[Change], rows: &[Stored], expected: Option<Stored>) {
    let mut nodes =
        Vec::from_iter(rows.iter().map(|row| Node::default().log(0, log, 0).conversation(*row)));
    assert_eq!(conversation(&nodes), expected);
    nodes.reverse();
    assert_eq!(conversation(&nodes), expected, "reversed");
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

#[test]
fn creation_without_effect_hides_no_lost_read_position() {
    assert_merges(&[Put(1, 0), Lost, Add(3)], &[[1, 2, 5, 0]], Some([1, 2, 5, 0]));
}

#[test]
fn row_that_precedes_the_log_keeps_its_read_position() {
    assert_merges(&[Lost, Lost, Add(3)], &[[1, 2, 5, 0]], Some([1, 3, 5, 0]));
    assert_merges(&[Remove(1), Lost, Lost, Add(4)], &[[2, 3, 5, 1]], Some([2, 4, 5, 1]));
}

#[test]
fn logged_deletion_applies_to_a_row_whose_creation_is_lost() {
    assert_merges(&[Lost, Hide(2, 3)], &[[1, 1, 0, 0]], Some([1, 1, 0, 3]));
    assert_merges(&[Lost, Hide(2, 3)], &[[4, 4, 0, 0]], Some([4, 4, 0, 0]));
}

#[test]
fn removed_row_leaves_nothing_in_its_successor() {
    let (old, new) = ([1000, 2000, 5, 3], [4000, 4000, 2, 0]);
    assert_merges(&[], &[old, new], Some(new));
    assert_merges(&[Put(1000, 5), Hide(2000, 3), Lost, Put(4000, 2)], &[new], Some(new));
}

#[test]
fn write_that_a_batch_applied_late_loses_to_a_peer() {
    // The batch had a read position of time 2, a removal and a creation.
    assert_merges(&[], &[[4, 2, 1, 0], [4, 4, 5, 0]], Some([4, 4, 5, 0]));
}

#[test]
fn highest_read_position_of_a_millisecond_wins() {
    assert_merges(&[Put(1, 2)], &[[1, 1, 2, 0], [1, 1, 5, 0]], Some([1, 1, 5, 0]));
}

#[test]
fn log_without_gaps_wins_over_reordered_tables() {
    assert_merges(&[Add(1), Hide(2, 3), Put(3, 4)], &[[3, 3, 4, 0]], Some([1, 3, 4, 3]));
    assert_merges(&[Put(1, 5), Remove(2)], &[[1, 1, 5, 0]], None);
    assert_merges(&[Put(1, 5), Remove(2), Put(3, 0)], &[[3, 1, 5, 0]], Some([3, 3, 0, 0]));
    // The clock of the second writer is behind.
    assert_merges(&[Put(2, 0), Put(1, 5)], &[[2, 2, 0, 0]], Some([2, 1, 5, 0]));
}

/// The row after v2.2.5 has applied these changes.
fn applied<'a>(changes: impl IntoIterator<Item = &'a Change>) -> Option<Stored> {
    changes.into_iter().fold(None, |row, change| match (*change, row) {
        (Put(ms, read_to), None) => Some([ms, ms, read_to, 0]),
        (Put(ms, read_to), Some([created, .., seq])) => Some([created, ms, read_to, seq]),
        (Add(ms), None) => Some([ms, ms, 0, 0]),
        (Hide(_, seq), Some([created, updated, read_to, _])) => {
            Some([created, updated, read_to, seq])
        }
        (Remove(_), _) => None,
        _ => row,
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(std::env::var("JINDOU_CASES").map_or(64, |it| it.parse().unwrap())))]

    /// Each change is a kind, whether its entry is lost, and whether a batch defers it if it is a `Put`.
    /// Each table is the number of changes that it has applied, and where its last batch starts.
    #[test]
    fn surviving_positions_never_go_back(
        kinds in vec((0..6, any::<bool>(), any::<bool>()), 1..9),
        tables in vec((0..9_usize, 0..9_usize), 1..4),
    ) {
        // Each position equals its time.
        let changes = Vec::from_iter((1..).zip(&kinds).map(|(ms, (kind, ..))| match kind {
            0 => Add(ms),
            1 | 2 => Hide(ms, ms),
            3 => Remove(ms),
            _ => Put(ms, ms),
        }));
        let all = || changes.iter().zip(&kinds);
        let log = Vec::from_iter(all().map(|(it, (_, is_lost, _))| if *is_lost { Lost } else { *it }));
        let rows = Vec::from_iter(tables.iter().map(|&(count, start)| {
            let mut order = Vec::from_iter(all().take(count).enumerate());
            order.sort_by_key(|(n, (change, (.., is_deferred)))| {
                let is_late = *n >= start;
                (is_late && matches!(change, Add(_)), is_late && *is_deferred && matches!(change, Put(..)))
            });
            applied(order.into_iter().map(|(_, (change, _))| change))
        }));
        let logged = Node::default().log(0, &log, 0);
        let nodes = rows.iter().map(|row| row.iter().fold(logged.clone(), |it, row| it.conversation(*row)));
        let found = conversation(&Vec::from_iter(nodes));
        if let Some([created, .., deleted_to]) = applied(&changes) {
            let stored = || rows.iter().flatten();
            let [.., found_read_to, found_deleted_to] = found.unwrap_or_default();
            let puts = log.iter().filter_map(|it| if let Put(ms, _) = it { Some(*ms) } else { None });
            let newest = puts.chain(stored().map(|[.., read_to, _]| *read_to)).filter(|ms| *ms >= created).max();
            prop_assert!(newest.is_none_or(|it| it == found_read_to), "{found:?} from {log:?} {rows:?}");
            // A deferred creation leaves the same row as a lost removal.
            let seems_removed = stored().any(|[ms, ..]| *ms > created);
            if deleted_to > 0 && !seems_removed && stored().any(|[.., seq]| *seq == deleted_to) {
                prop_assert_eq!(found_deleted_to, deleted_to, "from {:?} {:?}", log, rows);
            }
        }
    }
}

/// A node's logs up to a time. The group is placed on nodes 2, 3 and 4 at time 20.
fn node(id: u32, until_ms: u64) -> Node {
    (0..4).filter(|slot| slot + 1 != id).fold(Node::default(), |node, slot| {
        let second = if slot == 3 { Place(20, [2, 3, 4]) } else { Hide(20, 0) };
        let log = [Hide(10, 0), second, Hide(30, 0), Hide(40, 0)];
        let log = Vec::from_iter(log.into_iter().take(usize::try_from(until_ms / 10).unwrap()));
        node.log(slot, &log, 0)
    })
}

fn corrupt(node: Node, hash: u64) -> Node {
    Node { corrupt: Some(hash % 2), ..node }
}

fn missing(nodes: &[Node]) -> String {
    Vec::from_iter(read(nodes).findings.missing).join("\n")
}

#[test]
fn lagging_replica_shows_that_a_channel_is_empty() {
    assert_eq!(missing(&[node(1, 40), node(2, 30), node(3, 30)]), "");
    let lagging = corrupt(node(2, 30), channel_hash(&group()));
    assert_eq!(missing(&[node(1, 40), lagging, node(3, 40)]), "");
}

#[test]
fn corruption_of_another_database_hides_no_messages() {
    let other = |id| corrupt(node(id, 40), channel_hash(&group()) ^ 1);
    assert_eq!(missing(&[node(1, 40), other(2), other(3)]), "");
}

#[test]
fn channel_without_an_intact_current_replica_is_reported() {
    let unreadable = |id| corrupt(node(id, 40), channel_hash(&group()));
    for nodes in [
        &[node(1, 40), unreadable(2), unreadable(3)][..],
        &[node(1, 40), node(1, 30), unreadable(3)],
        &[node(1, 40), node(2, 10), node(3, 10)],
        &[node(1, 40), node(2, 10), node(3, 10), node(4, 10)],
    ] {
        let line = r#"channel "g" (type 2): it may have messages, but no directory is known to be an intact, current replica (nodes [2, 3, 4])"#;
        assert_eq!(missing(nodes), line);
    }
}
