//! Generates random client and backend operations.

use std::time::Duration;

use jindou_core::protocol::frame::Flags;
use proptest::prelude::*;

/// Users of a case.
pub const USERS: [&str; 4] = ["ann", "bob", "eve", "kim"];
/// Groups of a case.
pub const GROUPS: usize = 2;

/// A message destination.
#[derive(Clone, Copy, Debug)]
pub enum To {
    /// A user, maybe the sender.
    Person(usize),
    Group(usize),
}

/// The parameters of a conversation sync.
#[derive(Clone, Debug)]
pub struct Sync {
    pub message_count: usize,
    pub mode: Mode,
    /// The client sends its last known seqs.
    pub is_incremental: bool,
    pub excluded: Vec<u8>,
    /// Fetch the list in pages of this size.
    pub page_size: Option<usize>,
}

/// How the client requests only unread conversations, if at all.
#[derive(Clone, Copy, Debug)]
pub enum Mode {
    All,
    Version,
    OnlyUnread,
}

/// A change to a group's members or denylist.
#[derive(Clone, Copy, Debug)]
pub enum Change {
    Add,
    Remove,
    /// The user becomes the only member.
    Reset,
    /// Removes all members.
    Empty,
    Deny,
    Undeny,
}

/// One step of a test case.
#[derive(Clone, Debug)]
pub enum Operation {
    /// Sends a message through a client or the API.
    Send {
        from: usize,
        to: To,
        by_client: bool,
        flags: Flags,
    },
    /// Marks a conversation as read, optionally leaving `unread` messages.
    Read {
        user: usize,
        of: To,
        unread: Option<u64>,
    },
    Delete {
        user: usize,
        of: To,
    },
    /// A read or delete by a client that has not seen the latest messages.
    Late {
        user: usize,
        of: To,
        unseen: u64,
        deletes: bool,
    },
    Change {
        user: usize,
        group: usize,
        change: Change,
    },
    Sync {
        user: usize,
        sync: Sync,
    },
    /// Kills a node after a delay and restarts it after `downtime`.
    Kill {
        node: usize,
        after: Duration,
        downtime: Duration,
    },
}

fn user() -> impl Strategy<Value = usize> {
    0..USERS.len()
}

fn to() -> impl Strategy<Value = To> {
    prop_oneof![user().prop_map(To::Person), (0..GROUPS).prop_map(To::Group)]
}

/// Most messages have only `red_dot` set.
fn flags() -> impl Strategy<Value = Flags> {
    let odd = |bits| Just(Flags::from_bits(bits));
    prop_oneof![6 => odd(0b010), 1 => odd(0), 1 => odd(0b011), 1 => odd(0b110), 1 => odd(0b111)]
}

fn sync() -> impl Strategy<Value = Sync> {
    let mode = prop_oneof![Just(Mode::All), Just(Mode::Version), Just(Mode::OnlyUnread)];
    let excluded = prop_oneof![4 => Just(vec![]), 1 => Just(vec![1]), 1 => Just(vec![2, 3])];
    let page_size = prop_oneof![3 => Just(None), 1 => (1..4usize).prop_map(Some)];
    (0..6usize, mode, any::<bool>(), excluded, page_size).prop_map(
        |(message_count, mode, is_incremental, excluded, page_size)| Sync {
            message_count,
            mode,
            is_incremental,
            excluded,
            page_size,
        },
    )
}

fn change() -> impl Strategy<Value = Change> {
    prop_oneof![
        3 => Just(Change::Add),
        2 => Just(Change::Remove),
        1 => Just(Change::Reset),
        1 => Just(Change::Empty),
        1 => Just(Change::Deny),
        2 => Just(Change::Undeny),
    ]
}

/// A weighted random operation. Kills are rare.
fn operation(node_count: usize) -> impl Strategy<Value = Operation> {
    // A single node makes no progress while it is down. A cluster fails over after 600 ms.
    let downtime_ms_max: u64 = if node_count == 1 { 1 } else { 1_500 };
    prop_oneof![
        20 => (user(), to(), any::<bool>(), flags())
            .prop_map(|(from, to, by_client, flags)| Operation::Send { from, to, by_client, flags }),
        8 => (user(), to(), prop::option::of(0..5u64))
            .prop_map(|(user, of, unread)| Operation::Read { user, of, unread }),
        4 => (user(), to()).prop_map(|(user, of)| Operation::Delete { user, of }),
        4 => (user(), to(), 1..4u64, any::<bool>())
            .prop_map(|(user, of, unseen, deletes)| Operation::Late { user, of, unseen, deletes }),
        6 => (user(), 0..GROUPS, change())
            .prop_map(|(user, group, change)| Operation::Change { user, group, change }),
        12 => (user(), sync()).prop_map(|(user, sync)| Operation::Sync { user, sync }),
        2 => (0..node_count, 0..20u64, 0..downtime_ms_max).prop_map(|(node, after_ms, downtime_ms)| {
            let (after, downtime) = (Duration::from_millis(after_ms), Duration::from_millis(downtime_ms));
            Operation::Kill { node, after, downtime }
        }),
    ]
}

/// A random sequence of operations.
pub fn operations(node_count: usize) -> impl Strategy<Value = Vec<Operation>> {
    prop::collection::vec(operation(node_count), 1..60)
}
