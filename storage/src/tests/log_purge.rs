//! The physical purge of the log database and the WALs.

use std::{fs, thread, time::Duration};

use bytes::Bytes;
use jindou_core::model::id::{LogId, RaftGroupId};

use super::{
    Client, deleted_open_files, files_with,
    log::{append, entries, load},
    purge_dir, small_dir,
    wal::{file_of, open, write},
};
use crate::{
    LogState, LogStorage as _, fjall_internals::journal::retire::Padding, purge::Pacer,
    raft_log::wal::file,
};

const REMOVED: &[u8] = b"removed-text";

#[test]
fn purged_entries_leave_shared_generations_journals_and_wals() {
    let (dir, client, (_stop, pacer)) = (purge_dir(), Client::new(), Pacer::new());
    let log = open(dir.path());
    let mut wal = log.take_wal().unwrap();
    for index in 1..=20 {
        wal.0.append(1, vec![(index, REMOVED.into())]);
        write(&mut wal);
        load(&log, &client, 1);
        append(&log, &client, 2, index..index + 1, 6_000);
    }
    log.mark_generations_stale().unwrap();
    log.set_purge_targets(&[(RaftGroupId(0), LogId { term: 1, node: 1, index: 20 })]);
    assert!(!log.has_reached_purge_targets().unwrap());
    let holds = |kind| files_with(dir.path(), REMOVED).iter().any(|file| file.contains(kind));
    pacer.wait_for("a flush", || Ok([".wal", ".jnl", "tables"].into_iter().all(holds))).unwrap();
    log.purge_to(1, log.purge_target(1).unwrap(), Bytes::new(), client.done());
    assert!(log.has_reached_purge_targets().unwrap());
    let mut next = 21;
    thread::scope(|scope| {
        let (log, own, padding) = (&log, pacer.clone(), Padding::for_deadline(Duration::ZERO));
        let purge = scope.spawn(move || log.delete_purged_entries(padding, &own).unwrap());
        while !purge.is_finished() {
            if wal.0.needs_wipe() {
                wal.0.append(1, entries(next..next + 1, 100));
                next += 1;
                wal.0.allow_wipe_step();
            }
            write(&mut wal);
            pacer.pause().unwrap();
        }
    });
    assert_eq!(files_with(dir.path(), REMOVED), [""; 0]);
    assert_eq!(deleted_open_files(dir.path()), [""; 0]);
    let write_count = log.write_count();
    drop(log);

    // The wipe hides neither the salt from a repair nor the loss of records.
    let path = dir.path().join("log");
    let salt = file::stored_salt(&path, 0).unwrap().unwrap();
    let appends = file::salvage(&path, 0, salt).unwrap();
    assert!(appends.into_keys().eq(22..next), "every append after the first step is kept");
    let intact = fs::read(file_of(dir.path())).unwrap();
    let mut zeroed = intact.clone();
    zeroed[30 * 4096..].fill(0);
    fs::write(file_of(dir.path()), zeroed).unwrap();
    assert!(super::wal::open_error(dir.path()).contains("zeroed"));
    fs::write(file_of(dir.path()), intact).unwrap();

    let log = open(dir.path());
    assert_eq!(load(&log, &client, 1).tail, entries(21..next, 100));
    assert_eq!(load(&log, &client, 2).tail, entries(1..21, 6_000));
    assert!(log.write_count() >= write_count, "a lower count means a disk rollback");
}

#[test]
fn reset_keeps_only_the_vote() {
    let (dir, client) = (small_dir(), Client::new());
    let log = open(dir.path());
    for index in 1..=20 {
        (1..=2).for_each(|group| append(&log, &client, group, index..index + 1, 2_000));
        log.save_committed(1, "committed".into());
        client.last().unwrap();
    }
    log.save_vote(1, "vote".into(), client.done());
    log.purge_to(1, 10, Bytes::new(), client.done());
    let mut wal = log.take_wal().unwrap();
    wal.0.append(1, entries(21..22, 100));
    write(&mut wal);
    log.reset(1, client.done());
    let empty = LogState { vote: Some("vote".into()), ..LogState::default() };
    assert_eq!(load(&log, &client, 1), empty);
    append(&log, &client, 1, 0..3, 100);
    drop(log);
    let log = open(dir.path());
    let expected = LogState { first: Some(0), last: Some(2), tail: entries(0..3, 100), ..empty };
    assert_eq!(load(&log, &client, 1), expected);
    assert_eq!(load(&log, &client, 2).tail, entries(1..21, 2_000));
}
