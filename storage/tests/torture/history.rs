//! A channel that is appended to, edited and trimmed, whose rows follow from the applied position.

use jindou_core::model::{
    change::{HistoryState, Revision},
    id::{ChannelId, RaftGroupId},
    message::{Message, SharedMessage},
    row::{Read, Row, Rows},
};
use jindou_storage::{Outcome, StateStorage, wait};

const EDIT_AGE: u64 = 7;
const KEPT_COUNT: u64 = 50;

fn channel() -> ChannelId {
    ChannelId::new("changed", 2)
}

/// Message `seq` as of entry `index`.
fn message(seq: u64, index: u64) -> SharedMessage {
    let is_edited = seq.is_multiple_of(3) && seq + EDIT_AGE <= index;
    SharedMessage::new(Message {
        id: -seq.cast_signed(),
        seq,
        timestamp: 1,
        revision: is_edited.then(|| Box::new(Revision { version: 1, ..Revision::default() })),
        payload: format!("{seq} {is_edited}").repeat(40).into(),
        ..Message::new(channel(), "ann", "")
    })
}

fn swept(index: u64) -> u64 {
    (index - index % 10).saturating_sub(KEPT_COUNT)
}

/// The floor stays at 0, so that it cannot hide a message whose deletion was lost.
pub(crate) fn rows(index: u64) -> [Row; 4] {
    let state = HistoryState { counter: index, ..HistoryState::default() };
    [
        Row::Message(message(index, index)),
        Row::HistoryState { channel: channel(), state },
        Row::ReplaceMessage(message(index.saturating_sub(EDIT_AGE), index)),
        Row::DeleteMessages { channel: channel(), after: swept(index - 1), through: swept(index) },
    ]
}

pub(crate) fn check(state: &dyn StateStorage, raft_group: RaftGroupId, applied: u64) {
    let read = |read| wait(|done| state.read(raft_group, read, done)).unwrap();
    let all = Read::Messages {
        channel: channel(),
        first: 0,
        last: u64::MAX,
        count_max: usize::MAX,
        from_start: true,
    };
    let found = (read(Read::Channel(channel())), read(all));
    let (Outcome::Rows(Rows::Channel(rows)), Outcome::Rows(Rows::Messages(messages))) = found
    else {
        panic!("{found:?}");
    };
    assert_eq!((rows.last_seq, rows.history.counter), (applied, applied), "{raft_group}");
    let expected = (swept(applied) + 1..=applied).map(|seq| message(seq, applied));
    assert!(messages.into_iter().eq(expected), "{raft_group} at {applied}: wrong messages");
}
