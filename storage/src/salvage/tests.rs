//! Salvage of databases that are built row by row, in states that a crash rarely leaves.

#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

use std::{fs, os::unix::fs::FileExt as _};

use jindou_core::{
    history::gaps_row,
    model::{
        change::HistoryState,
        id::ChannelId,
        row::{Conversation, DedupeRecord, Row},
        seq_gaps::SeqGaps,
        webhook_event::{WebhookQueueHead, WebhookRow},
    },
};

use super::*;
use crate::{
    DiskLog, LogOptions,
    keyspace::{
        self, RawRow, Stored, commit, message,
        raft_log::{log_entry, log_generation, log_relocated},
        run,
    },
    tests::{large_dir, no_failure, small_dir},
};

const GROUP: RaftGroupId = RaftGroupId(0);

/// Writes each row to a table of its own, with increasing sequence numbers.
fn ingest(path: &Path, names: &[&str], rows: Vec<(&str, Vec<u8>, Vec<u8>)>) {
    let database = fjall::Database::builder(path).worker_threads(3).open().unwrap();
    let open = |name: &str| database.keyspace(name, fjall::KeyspaceCreateOptions::default).unwrap();
    names.iter().for_each(|name| drop(open(name)));
    for (name, key, value) in rows {
        let keyspace = open(name);
        let mut table = keyspace.start_ingestion().unwrap();
        table.write(key, value).unwrap();
        table.finish().unwrap();
    }
}

/// A state at index 5 whose rows are newer than its position, as after a journal replay.
fn corrupt_state(root: &Path, rows: &[Row], corrupt: &[Table]) -> Salvage {
    let state = DataDir::open(root, NodeId(1), SlotLayout::one_to_one(1)).unwrap().state();
    let position = keyspace::encode_applied(GROUP, LogId { term: 1, node: 1, index: 5 });
    let rows =
        [position].into_iter().chain(rows.iter().map(|row| keyspace::encode(GROUP, row).unwrap()));
    let rows = rows.map(|RawRow { table, key, value }| (table.name(), key, value.unwrap()));
    ingest(&state, &Table::ALL.map(Table::name), rows.collect());
    for table in corrupt {
        fs::remove_file(state.join(format!("keyspaces/{}/current", table.code()))).unwrap();
    }
    Salvage::open(root).unwrap()
}

#[track_caller]
fn assert_rows(found: &[Row], expected: &[Row]) {
    assert_eq!(format!("{found:?}"), format!("{expected:?}"));
}

/// The rows of a table after a repair.
fn repaired(rows: &[Row], corrupt: &[Table], table: Table) -> Vec<Row> {
    repaired_with(&RebuildPlan::default(), rows, corrupt, table)
}

fn repaired_with(plan: &RebuildPlan, rows: &[Row], corrupt: &[Table], table: Table) -> Vec<Row> {
    let dir = small_dir();
    corrupt_state(dir.path(), rows, corrupt).replace(Some(plan)).unwrap();
    rows_of(dir.path(), table)
}

fn rows_of(root: &Path, table: Table) -> Vec<Row> {
    let (state, mut rows) = (Salvage::open(root).unwrap().state, Vec::new());
    let collect = |row| {
        if let Some((_, Stored::Row(row))) = inventory::decode(table, &row).unwrap().1.pop() {
            rows.push(row);
        }
        Ok(())
    };
    state[&Partition::SOLE].for_each(table.code().into(), collect).unwrap();
    rows
}

#[test]
fn only_entries_known_to_be_applied_are_skipped() {
    for (corrupt, index, purged, expected) in [
        (Table::Message, 4, 3, 5),
        (Table::Applied, 4, 3, 5),
        (Table::Applied, 7, 3, 7),
        (Table::Applied, 7, 8, 8),
    ] {
        let dir = small_dir();
        let row = Row::Outbox { target: GROUP, index, changes: Some("changes".into()) };
        let salvage = corrupt_state(dir.path(), &[row], &[corrupt]);
        let log = GroupLog { purged: Some((purged, Bytes::new())), ..GroupLog::default() };
        assert_eq!(salvage.last_applied_index(GROUP, Some(&log)), expected);
        assert_eq!(
            salvage.inventory.raft_groups[&GROUP].is_position_stale,
            corrupt == Table::Applied
        );
    }
}

#[test]
fn cursors_move_back_only_if_messages_may_be_lost() {
    let channel = ChannelId::new("group", 2);
    let at = |seq, fetched_to| Row::Conversation {
        uid: "ann".into(),
        channel: channel.clone(),
        conversation: Some(Conversation {
            read_to: seq,
            deleted_to: seq,
            fetched_to,
            created_ms: 1,
            updated_ms: 1,
        }),
    };
    let sent = |seq| Row::Sent { channel: channel.clone(), uid: "bob".into(), seq };
    let after = |rows: &[Row], corrupt: &[Table]| repaired(rows, corrupt, Table::Conversation);
    assert_rows(&after(&[at(3, 4), sent(0)], &[Table::Message]), &[at(3, 4)]);
    assert_rows(&after(&[at(3, 4), sent(4)], &[Table::Message]), &[at(0, 0)]);
    let left = Conversation::LEFT;
    assert_rows(&after(&[at(3, left)], &[Table::Message, Table::Sent]), &[at(0, left)]);
    let plan = RebuildPlan { incomplete_groups: vec![GROUP], ..RebuildPlan::default() };
    assert_rows(&repaired_with(&plan, &[at(3, 4)], &[], Table::Conversation), &[at(0, 0)]);
}

#[test]
fn corrupt_version_marker_affects_no_rows() {
    let dir = small_dir();
    let marker = corrupt_state(dir.path(), &[], &[]).state[&Partition::SOLE].path.join("version");
    fs::write(marker, "corrupt").unwrap();
    let salvage = Salvage::open(dir.path()).unwrap();
    assert_eq!(salvage.state_findings.len(), 1);
    assert!(salvage.inventory.unknown_losses.is_empty());
}

#[test]
fn webhook_events_survive_a_lost_or_stale_queue_head() {
    let size = 1 + WebhookRow::OVERHEAD;
    let event = |number| Row::Webhook {
        number,
        row: Some(WebhookRow { total: number * size, time_ms: 1, record: "e".into() }),
    };
    let head = |next| {
        Row::WebhookQueueHead(WebhookQueueHead {
            first: 7,
            next,
            total: (next - 1) * size,
            removed: 6 * size,
        })
    };
    for rows in [&[event(7), event(8)][..], &[head(8), event(7), event(8)]] {
        assert_rows(
            &repaired(rows, &[Table::WebhookEvent], Table::WebhookEvent),
            &[head(9), event(7), event(8)],
        );
    }
}

#[test]
fn obsolete_generations_do_not_override_the_log() {
    let dir = small_dir();
    let path = dir.path().join("log");
    let entry = |name: &'static str, index| {
        (name, log_entry::key(0, index).to_vec(), name.as_bytes().to_vec())
    };
    let rows = vec![
        entry("old", 1),
        entry("old", 2),
        entry("old", 3),
        entry("old", 4),
        ("old", commit::KEY.into(), commit::encode(1)),
        ("new", log_generation::HEAD_KEY.into(), log_generation::encode(1)),
        ("new", log_relocated::key(0, 3), log_relocated::encode(4)),
        ("new", commit::KEY.into(), commit::encode(2)),
        entry("new", 2),
        entry("new", 3),
        entry("cleared", 5),
    ];
    ingest(&path, &["old"], rows);
    fs::remove_file(path.join("keyspaces/1/current")).unwrap();
    let logs = log::read(&mut OfflineDatabase::open(path, Unsynced::Last).unwrap()).unwrap();
    assert_eq!(Vec::from_iter(logs[&0].entries.values()), ["old", "new", "new"]);
}

#[test]
fn wal_with_a_corrupt_first_record_is_salvaged() {
    let dir = large_dir();
    let path = dir.path().join("log");
    let store =
        DiskLog::open(&LogOptions { wal_count: 1, ..LogOptions::new(path.clone()) }, no_failure())
            .unwrap();
    let (mut wal, file) = store.take_wal().unwrap();
    wal.append(0, vec![(1, "entry".into())]);
    let write = wal.next_write().unwrap().unwrap();
    file.write_all_at(&write.buffer[write.range.clone()], write.offset).unwrap();
    drop(store);
    let file = fs::File::options().write(true).open(dir.path().join("log.0.wal")).unwrap();
    file.write_all_at(&[7; 8], 0).unwrap();
    fs::remove_file(path.join("version")).unwrap();
    let logs = log::read(&mut OfflineDatabase::open(path, Unsynced::Last).unwrap()).unwrap();
    assert_eq!(logs[&0].entries[&1], "entry");
}

#[test]
fn missing_lock_file_needs_no_repair() {
    let dir = small_dir();
    let options = LogOptions::new(dir.path().join("log"));
    drop(DiskLog::open(&options, no_failure()).unwrap());
    fs::remove_file(options.path.join("lock")).unwrap();
    assert!(
        OfflineDatabase::open(options.path.clone(), Unsynced::Last).unwrap().findings.is_empty()
    );
    DiskLog::open(&options, no_failure()).unwrap();
}

fn stored(id: &str, seq: u64) -> Row {
    let value = [&[1][..], &seq.to_be_bytes(), &[0; 18]].concat();
    Row::Message(message::decode(&ChannelId::new(id, 2), seq, &value).unwrap())
}

fn trimmed(id: &str, floor: u64) -> Row {
    let state = HistoryState { floor, swept: floor, ..HistoryState::default() };
    Row::HistoryState { channel: ChannelId::new(id, 2), state }
}

fn sent(id: &str, seq: u64) -> Row {
    Row::Sent { channel: ChannelId::new(id, 2), uid: "ann".into(), seq }
}

#[test]
fn trimmed_messages_are_not_lost() {
    let dedupe = |seqs: &[u64]| {
        let record =
            |&seq: &u64| DedupeRecord { digest: 0, id: seq.cast_signed(), seq, time_ms: 0 };
        Row::Dedupe { index: 1, records: Some(seqs.iter().map(record).collect()) }
    };
    let rows =
        [trimmed("g", 3), stored("g", 5), trimmed("h", 9), sent("h", 9), dedupe(&[3, 4, 5, 9])];
    let dir = small_dir();
    let found = corrupt_state(dir.path(), &rows, &[Table::Message]).inventory;
    assert_eq!(found.lost_messages, [(ChannelId::new("g", 2), 4..=4)]);
    assert_rows(&repaired(&rows, &[Table::Message], Table::Dedupe), &[dedupe(&[3, 5, 9])]);
}

#[test]
fn lost_floors_are_inferred() {
    let rows = [stored("f", 1), trimmed("g", 1), stored("g", 4), sent("h", 9)];
    assert_rows(
        &repaired(&rows, &[Table::History], Table::History),
        &[trimmed("g", 3), trimmed("h", 9)],
    );
}

fn gaps(id: &str, ranges: &[(u64, u64)]) -> [Row; 2] {
    let (channel, state) =
        (ChannelId::new(id, 2), HistoryState { has_gaps: true, ..HistoryState::default() });
    let (key, value) = gaps_row(&SeqGaps::new(ranges.to_vec()).unwrap());
    [
        Row::HistoryState { channel: channel.clone(), state },
        Row::Extra { channel, key, value: Some(value) },
    ]
}

#[test]
fn skipped_seqs_are_not_lost_but_their_neighbours_are() {
    let messages = [stored("g", 11), stored("g", 22), sent("g", 31)];
    let rows = [&gaps("g", &[(0, 10), (12, 20), (22, 30)])[..], &messages].concat();
    let dir = small_dir();
    let found = corrupt_state(dir.path(), &rows, &[Table::Message]).inventory;
    assert_eq!(found.lost_messages, [12, 21, 31].map(|seq| (ChannelId::new("g", 2), seq..=seq)));
    assert!(!found.has_changes());
}

#[test]
fn lost_gaps_are_inferred_and_a_leading_gap_is_no_trim() {
    let [_, surviving] = gaps("h", &[(0, 10)]);
    let rows = [stored("g", 1), stored("g", 21), surviving, stored("h", 11)];
    assert_rows(
        &repaired(&rows, &[Table::History], Table::History),
        &[gaps("g", &[(1, 20)]), gaps("h", &[(0, 10)])].concat(),
    );
}

/// The run of 1 to 4 was cut at 1 and split after 2, and its newer version is lost.
#[test]
fn outdated_run_restores_no_trimmed_or_moved_message() {
    let raw = |row| keyspace::encode(GROUP, &row).unwrap();
    let values = [1, 2, 3, 4].map(|seq| (seq, raw(stored("g", seq)).value.unwrap()));
    let value = run::encode(values.iter().map(|(seq, value)| (*seq, &value[..]))).map(|run| run.0);
    for newer in [vec![], vec![stored("g", 2)]] {
        let dir = small_dir();
        drop(corrupt_state(dir.path(), &[newer, vec![trimmed("g", 1)]].concat(), &[]));
        let run = (message::NAME, raw(stored("g", 4)).key, value.clone().unwrap());
        ingest(&dir.path().join("state"), &[], vec![run]);
        Salvage::open(dir.path()).unwrap().replace(Some(&RebuildPlan::default())).unwrap();
        assert_rows(&rows_of(dir.path(), Table::Message), &[2, 3, 4].map(|seq| stored("g", seq)));
    }
}

#[test]
fn unnamed_history_keyspace_is_recognized_after_the_indexes() {
    let dir = small_dir();
    let path = dir.path().join("state");
    let RawRow { table, key, value } = keyspace::encode(GROUP, &trimmed("g", 1)).unwrap();
    let rows = vec![("lookup", vec![0; 11], vec![0; 16]), (table.name(), key, value.unwrap())];
    ingest(&path, &Table::ALL.map(Table::name)[..14], rows);
    let mut database = OfflineDatabase::open(path, Unsynced::Tail).unwrap();
    (database.names, database.is_catalog_corrupt) = (BTreeMap::new(), true);
    assert!(Inventory::scan(&mut [(Partition::SOLE, database)].into(), 1).unwrap().has_changes());
}
