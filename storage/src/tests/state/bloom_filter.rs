//! The prefix filter has no false negatives, however a row was written.

use std::{path::Path, sync::Arc};

use jindou_core::model::{
    change::HistoryState,
    channel_info::List,
    id::{ChannelId, Name},
    message::Message,
    row::{Conversation, Device, Read, Row, Rows},
};

use super::{
    RAFT_GROUP, message, persist, rows, small_state,
    snapshots::{chunks, install},
};
use crate::{MemoryState, StateStorage, keyspace::index::prefix_filter, tests::Client};

/// Rows per prefix and table. Some exceed the skip limit used when building the filter.
const COUNTS: [u8; 7] = [1, 40, 2, 16, 17, 18, 1];

fn name(number: usize) -> Name {
    format!("n{number}").into()
}

fn fill(state: &dyn StateStorage, client: &Client) {
    let mut all = Vec::new();
    for (number, count) in COUNTS.into_iter().enumerate() {
        let (uid, channel) = (name(number), ChannelId::new(name(number), 2));
        for row in 1..=count {
            let other = name(row.into());
            // Gaps prevent runs.
            let stored = Message::clone(&message(2 * u64::from(row), 5));
            let device = Device { level: 1, ..Device::default() };
            all.extend([
                Row::Message(Arc::new(Message { channel: channel.clone(), ..stored })),
                Row::HistoryState {
                    channel: channel.clone(),
                    state: HistoryState { counter: row.into(), ..HistoryState::default() },
                },
                Row::Device { uid: uid.clone(), device_flag: row, device },
                Row::Conversation {
                    uid: uid.clone(),
                    channel: ChannelId::new(other.clone(), 2),
                    conversation: Some(Conversation::default()),
                },
                Row::ListItem {
                    channel: channel.clone(),
                    list: List::Members,
                    uid: other,
                    added_ms: Some(1),
                },
            ]);
        }
    }
    state.persist(persist(RAFT_GROUP, 1, all), &client.sender);
}

/// Checks that each channel and user has its rows, and that an unknown one has none.
fn check(state: &dyn StateStorage, client: &Client) {
    for (number, count) in COUNTS.into_iter().chain([0]).map(usize::from).enumerate() {
        state.read(RAFT_GROUP, Read::Channel(ChannelId::new(name(number), 2)), client.done());
        let Rows::Channel(channel) = rows(client) else { panic!("no channel") };
        assert_eq!((channel.last_seq, channel.members.len()), (2 * count as u64, count));
        assert_eq!(channel.history.counter, count as u64);
        state.read(RAFT_GROUP, Read::User(name(number)), client.done());
        let Rows::User(user) = rows(client) else { panic!("no user") };
        state.read(RAFT_GROUP, Read::Users(vec![name(99), name(number)]), client.done());
        let Rows::Users(users) = rows(client) else { panic!("no users") };
        let counts = users.iter().chain([&user]).map(|u| (u.devices.len(), u.conversations.len()));
        assert_eq!(counts.collect::<Vec<_>>(), [(0, 0), (count, count), (count, count)]);
    }
}

/// Checks before and after a restart.
fn check_twice(path: &Path, client: &Client, prepare: impl FnOnce(&dyn StateStorage)) {
    let disk = small_state(path);
    prepare(&disk);
    check(&disk, client);
    drop(disk);
    check(&small_state(path), client);
}

#[test]
fn committed_rows_are_found() {
    let (dir, client) = (tempfile::tempdir().unwrap(), Client::new());
    check_twice(dir.path(), &client, |disk| fill(disk, &client));
}

#[test]
fn installed_rows_are_found() {
    let (dir, client, source) = (tempfile::tempdir().unwrap(), Client::new(), MemoryState::new());
    fill(&source, &client);
    let chunks = chunks(&source, &client, RAFT_GROUP);
    check_twice(dir.path(), &client, |disk| {
        drop(install(disk, &client, RAFT_GROUP, &chunks).unwrap())
    });
}

#[test]
fn missing_filter_is_rebuilt() {
    let (dir, client) = (tempfile::tempdir().unwrap(), Client::new());
    fill(&small_state(dir.path()), &client);
    let database = fjall::Database::builder(dir.path().join("state")).open().unwrap();
    let filter = database.keyspace(prefix_filter::NAME, Default::default).unwrap();
    database.delete_keyspace(filter).unwrap();
    drop(database);
    check_twice(dir.path(), &client, |_| ());
}
