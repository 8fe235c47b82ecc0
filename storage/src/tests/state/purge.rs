//! The purge of the state, and its triggers.

use std::{
    fs,
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime},
};

use jindou_core::model::{
    change::HistoryState,
    id::{RaftGroupId, SlotLayout},
    row::Row,
    webhook_event::WebhookRow,
};

use super::{RAFT_GROUP, group, install, message, messages, options, persist, snapshots::hash};
use crate::{
    DiskState, PurgeOptions, StateOptions, StateStorage, Storage, StorageOptions, empty_snapshot,
    fjall_internals::journal::retire,
    keyspace::index::lookup::{self, IndexEntry},
    purge::Pacer,
    state::purge::{Extent, StatePurge},
    tests::{Client, deleted_open_files, files_with, no_failure, purge_dir, small_dir},
};

fn trim(through: u64) -> Vec<Row> {
    let state = HistoryState { floor: through, swept: through, ..HistoryState::default() };
    vec![
        Row::HistoryState { channel: group(), state },
        Row::DeleteMessages { channel: group(), after: 0, through },
    ]
}

fn open(path: &Path) -> Storage {
    Storage::open(&StorageOptions {
        layout: SlotLayout { slot_count: 8, group_count: 8 },
        wal_count: 0,
        ..StorageOptions::for_tests(path)
    })
    .unwrap()
}

/// Stores two large messages, and restarts so that they are in a blob file. Trims the first.
fn with_removal(path: &Path, client: &Client) -> Storage {
    let storage = open(path);
    let rows = [(1, "removed-text"), (2, "surviving")].map(|(seq, text)| {
        let mut message = message(seq, 0);
        Arc::make_mut(&mut message).payload = text.repeat(100_000).into();
        Row::Message(message)
    });
    storage.state().persist(persist(RAFT_GROUP, 1, rows.into()), &client.sender);
    drop(storage);
    let storage = open(path);
    assert_eq!(storage.purge_lag(), None);
    assert_eq!(files_with(path, b"removed-text").len(), 1);
    storage.state().persist(persist(RAFT_GROUP, 2, trim(1)), &client.sender);
    storage
}

#[test]
fn removal_is_purged_after_a_restart() {
    let (dir, client, (_stop, pacer)) = (purge_dir(), Client::new(), Pacer::new());
    drop(with_removal(dir.path(), &client));
    let storage = open(dir.path());
    let before = hash(&*storage.state(), &client, RAFT_GROUP);
    start_purge(&storage);
    pacer.wait_for("the purge", || Ok(storage.purge_lag().is_none())).unwrap();
    assert_eq!(files_with(dir.path(), b"removed-text"), [""; 0]);
    assert_eq!(files_with(dir.path(), b"surviving").len(), 1);
    drop(storage);
    let storage = open(dir.path());
    assert_eq!((storage.purge_lag(), hash(&*storage.state(), &client, RAFT_GROUP)), (None, before));
    install(&*storage.state(), &client, RAFT_GROUP, &[empty_snapshot(RAFT_GROUP)]).unwrap();
    assert!(storage.purge_lag().is_some(), "an installed snapshot removes the old rows");
}

/// Starts purging with a short deadline.
fn start_purge(storage: &Storage) {
    let deadline = Duration::from_millis(80);
    storage.start_purge(PurgeOptions { deadline, is_disk_low: Box::new(|| false) }).unwrap();
}

#[test]
fn purge_is_incomplete_while_a_deleted_file_is_open() {
    let (dir, client, (_stop, pacer)) = (purge_dir(), Client::new(), Pacer::new());
    let storage = with_removal(dir.path(), &client);
    let blobs = fs::File::open(&files_with(dir.path(), b"removed-text")[0]).unwrap();
    let log = storage.dir().log();
    let journal = log.join(format!("{}.jnl", retire::active(&log).unwrap()));
    start_purge(&storage);
    pacer.wait_for("the last deletion", || Ok(!journal.exists())).unwrap();
    // Exceeds the purge's longest polling interval.
    pacer.sleep(Duration::from_secs(1)).unwrap();
    assert!(storage.purge_lag().is_some());
    drop(blobs);
    pacer.wait_for("the purge", || Ok(storage.purge_lag().is_none())).unwrap();
    assert_eq!(deleted_open_files(dir.path()), [""; 0]);
}

#[test]
fn lag_includes_messages_that_a_webhook_event_holds() {
    let (dir, client, (_stop, pacer)) = (purge_dir(), Client::new(), Pacer::new());
    let commit = |storage: &Storage, index, rows| {
        storage.state().persist(persist(RAFT_GROUP, index, rows), &client.sender);
        storage.state().sync(client.done());
        client.wait_all();
    };
    let (now, hour, storage) = (SystemTime::now(), Duration::from_hours(1), open(dir.path()));
    let time = (now - 2 * hour).duration_since(SystemTime::UNIX_EPOCH).unwrap();
    let time_ms = time.as_millis().try_into().unwrap();
    let event = WebhookRow { total: 1, time_ms, record: "event".into() };
    let state = HistoryState { floor: 1, ..HistoryState::default() };
    let rows = vec![Row::Message(message(1, 9)), Row::Webhook { number: 1, row: Some(event) }];
    commit(&storage, 1, rows);
    commit(&storage, 2, vec![Row::HistoryState { channel: group(), state }]);
    assert!(storage.purge_lag().is_some(), "the lag starts with the trim");
    drop(storage);

    // An older removal is purged, and the trim remains.
    let marker = fs::File::create(dir.path().join("purge.pending")).unwrap();
    marker.set_modified(now - 4 * hour).unwrap();
    let storage = open(dir.path());
    start_purge(&storage);
    pacer.wait_for("the purge", || Ok(storage.purge_lag() < Some(3 * hour))).unwrap();
    assert!(storage.purge_lag() > Some(hour));
    drop(storage);
    let storage = open(dir.path());
    assert!(storage.purge_lag() > Some(hour));
    commit(&storage, 3, trim(1));
    start_purge(&storage);
    pacer.wait_for("the purge", || Ok(storage.purge_lag().is_none())).unwrap();
}

#[test]
fn low_disk_does_not_wait_for_the_deadline() {
    let (dir, client, (_stop, pacer)) = (small_dir(), Client::new(), Pacer::new());
    let storage = with_removal(dir.path(), &client);
    let deadline = Duration::from_hours(12);
    storage.start_purge(PurgeOptions { deadline, is_disk_low: Box::new(|| true) }).unwrap();
    let is_gone = || Ok(files_with(dir.path(), b"removed-text").is_empty());
    pacer.wait_for("the rewrite", is_gone).unwrap();
    assert_eq!(messages(&*storage.state(), &client, (1, 2), 10, true), [2]);
}

#[test]
fn corrupt_file_does_not_keep_content_in_the_log() {
    let (dir, client, (_stop, pacer)) = (purge_dir(), Client::new(), Pacer::new());
    let storage = with_removal(dir.path(), &client);
    storage.state().sync(client.done());
    storage.log().append(1, vec![(1, "logged-text".into())], client.done()).unwrap();
    storage.log().purge_to(1, 1, "".into(), client.done());
    client.last().unwrap();
    let is_logged = || !files_with(dir.path(), b"logged-text").is_empty();
    assert!(is_logged());
    fs::write(&files_with(dir.path(), b"surviving")[0], []).unwrap();
    start_purge(&storage);
    pacer.wait_for("the purge of the log", || Ok(!is_logged())).unwrap();
    assert!(storage.purge_lag().is_some());
}

/// The filter is so small that every Raft group fills it.
#[test]
fn index_keeps_live_entries_and_drops_the_others() {
    let (dir, client, (_stop, pacer)) = (small_dir(), Client::new(), Pacer::new());
    let options = StateOptions { index_buffer_max: 2, ..options(dir.path()) };
    let state = DiskState::open(&options, no_failure(), Arc::new(|_| {})).unwrap();
    let mut live = Vec::new();
    for (raft_group, floor) in [(1, 170), (2, 300), (3, 170), (4, 299)] {
        let raft_group = RaftGroupId(raft_group);
        let all: Vec<_> = (1..=300).map(|seq| message(seq, 50)).collect();
        let kept = all.iter().filter(|message| message.seq > floor);
        live.extend(kept.flat_map(|message| IndexEntry::for_message(raft_group, message)));
        let rows = all.into_iter().map(Row::Message).collect();
        state.persist(persist(raft_group, 1, rows), &client.sender);
        state.sync(client.done());
        state.persist(persist(raft_group, 2, trim(floor)), &client.sender);
    }
    // Each pass leaves a few false positives at random.
    for _ in 0..4 {
        StatePurge::new(&state).unwrap().rewrite(Extent::Worthwhile, true, &pacer).unwrap();
    }
    drop(state);
    let database = fjall::Database::builder(&options.path).open().unwrap();
    let mut stored = Vec::new();
    for row in database.keyspace(lookup::NAME, Default::default).unwrap().iter() {
        stored.extend(lookup::decode(&row.value().unwrap()).unwrap());
    }
    stored.sort_unstable();
    live.sort_unstable();
    assert_eq!(stored, live);
}
