//! The in-memory state store. [`MemoryRows`] also backs the `MemoryState` of `jindou-storage`, whose
//! contract tests compare it with the on-disk store.

mod history_store;
mod read;
mod rows;

use std::collections::BTreeMap;

use jindou_core::model::{
    id::{ChannelId, Name, RaftGroupId},
    message::SharedMessage,
    row::{Conversation, Persist, Row},
    stream::{StreamKey, StreamView},
    webhook_event::WebhookRow,
};
pub use rows::MemoryRows;

/// The rows of all Raft groups of a node.
#[derive(Clone, Default, Debug, PartialEq)]
pub struct Store(BTreeMap<RaftGroupId, MemoryRows>);

impl Store {
    /// Applies a shard's rows, and checks that no seq is assigned twice.
    pub fn persist(&mut self, persist: Persist) {
        let rows = self.0.entry(persist.raft_group).or_default();
        rows.applied = Some(persist.applied);
        for row in persist.rows {
            if let Row::Message(new) = &row {
                assert!(new.seq > rows.history(&new.channel).floor, "G2: a trimmed seq was reused");
                let old = rows.messages.get(&new.channel).and_then(|all| all.get(&new.seq));
                assert!(old.is_none(), "G2: a seq was assigned twice");
            }
            rows.apply(row);
        }
    }

    /// Evaluates `read` on a Raft group's rows, which are empty for an unknown group.
    pub(crate) fn with<T>(
        &self,
        raft_group: RaftGroupId,
        read: impl FnOnce(&MemoryRows) -> T,
    ) -> T {
        read(self.0.get(&raft_group).unwrap_or(&MemoryRows::default()))
    }

    /// Replaces all rows of a Raft group.
    pub fn replace(&mut self, raft_group: RaftGroupId, rows: MemoryRows) {
        self.0.insert(raft_group, rows);
    }

    /// The rows of each Raft group that has any.
    pub fn raft_groups(&self) -> impl Iterator<Item = &MemoryRows> {
        self.0.values()
    }

    /// All messages, by channel and seq.
    pub fn messages(&self) -> BTreeMap<(ChannelId, u64), SharedMessage> {
        let channels = self.raft_groups().flat_map(|rows| rows.messages.values());
        let messages = channels.flat_map(BTreeMap::values);
        messages.map(|message| ((message.channel.clone(), message.seq), message.clone())).collect()
    }

    /// All conversations, by user and channel.
    pub fn conversations(&self) -> BTreeMap<(Name, ChannelId), Conversation> {
        let mut all = BTreeMap::new();
        for (uid, of_user) in self.raft_groups().flat_map(|rows| &rows.conversations) {
            for ((kind, id), row) in of_user {
                all.insert((uid.clone(), ChannelId::new(id.clone(), *kind)), *row);
            }
        }
        all
    }

    /// All queued webhook events, by Raft group and number.
    pub fn webhooks(&self) -> BTreeMap<(RaftGroupId, u64), WebhookRow> {
        let events = self.0.iter().flat_map(|(raft_group, rows)| {
            rows.webhook_events.iter().map(|(number, row)| ((*raft_group, *number), row.clone()))
        });
        events.collect()
    }

    /// Whether any Raft group has changes that another has not acknowledged.
    pub fn has_outbox_rows(&self) -> bool {
        self.raft_groups().any(|rows| !rows.outbox.is_empty())
    }

    pub fn last_seq(&self, channel: &ChannelId) -> u64 {
        self.raft_groups().map(|rows| rows.last_seq(channel)).max().unwrap_or(0)
    }

    pub fn stream(&self, stream: &StreamKey) -> StreamView {
        let rows = self.raft_groups().find(|rows| rows.streams.contains_key(stream));
        rows.map(|rows| rows.stream(stream)).unwrap_or_default()
    }
}
