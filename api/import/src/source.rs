//! The interface of a server that is imported from.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::json;

use super::{
    client::{Result, RetryingClient},
    model::{Channel, Message, Snapshot, Substream},
    parallel::Workers,
};

/// The index and unique ID of a log entry, by slot. They identify a source and a point in its history.
/// A Jindou cluster has one item: its content epoch and its ID.
pub(super) type Positions = BTreeMap<u32, (u64, String)>;

/// A complete read of the source.
#[derive(Clone, Default)]
pub(super) struct SourceState {
    pub(super) snapshot: Snapshot,
    pub(super) positions: Positions,
    /// The streams with new stored events since the previous read, by `client_msg_no`.
    pub(super) changed_streams: BTreeSet<(Channel, String)>,
    /// Describes the data that cannot be imported.
    pub(super) omitted: BTreeSet<String>,
    pub(super) findings: Findings,
}

/// What is wrong with the source itself.
#[derive(Clone, Default)]
pub(super) struct Findings {
    pub(super) warnings: BTreeSet<String>,
    /// Describes the data that it has lost, or that is left out. The import fails after copying the rest.
    pub(super) missing: BTreeSet<String>,
    /// Whether removed members or revoked tokens may be among its rows.
    pub(super) may_lack_removals: bool,
}

impl Findings {
    pub(super) fn warn(&mut self, text: String) {
        self.warnings.insert(text);
    }

    pub(super) fn miss(&mut self, text: String) {
        self.missing.insert(text);
    }
}

pub(super) trait Source: Sync {
    /// Reads everything or fails.
    fn read(&mut self, workers: &Workers) -> Result<SourceState>;

    /// Whether the server's history includes these positions.
    fn contains(&self, positions: &Positions) -> Result<bool>;

    /// Reads up to `count` messages, starting at seq `first`.
    fn messages(&self, channel: &Channel, first: u64, count: u64) -> Result<Vec<Message>>;

    /// The seqs of the messages that were edited or removed after this change counter.
    fn revised_seqs(&self, _channel: &Channel, _after: u64) -> Result<Vec<u64>> {
        Ok(Vec::new())
    }

    /// Completes the first message of a channel before it is written.
    fn complete_first(
        &self,
        _channel: &Channel,
        _last_seq: u64,
        _message: &mut Message,
    ) -> Result<()> {
        Ok(())
    }

    fn substreams(&self, channel: &Channel, message: &Message) -> Result<Vec<Substream>>;
}

/// If the times in a slot log go back further, a leader that had lost entries has overwritten some.
pub(super) const CLOCK_STEP_MS_MAX: i64 = 2_000;

/// Describes an entry that is older than its predecessor.
pub(super) fn overwritten(slot: u32, index: u64) -> String {
    format!(
        "slot {slot}: the log before entry {index} was overwritten later, so rows may be outdated or missing"
    )
}

/// The uid that reads histories. WuKongIM requires one, and Jindou checks any other's membership.
pub(super) const READER: &str = jindou_core::model::id::SYSTEM_UID;

/// A response with messages. Go encodes an empty list as `null`.
#[derive(Deserialize)]
pub(super) struct MessagePage {
    pub(super) messages: Option<Vec<Message>>,
}

/// Reads messages through the only history route of both servers that takes a stored channel ID.
pub(super) fn read_by_stored_id(
    api: &RetryingClient,
    channel: &Channel,
    first: u64,
    count: u64,
) -> Result<Vec<Message>> {
    let from =
        json!({"channel_id": channel.id, "channel_type": channel.kind, "last_msg_seq": first});
    let body = json!({"uid": READER, "channels": [from], "msg_count": count});
    let [page]: [MessagePage; 1] = api.post("/conversation/syncMessages", &body)?;
    Ok(page.messages.unwrap_or_default())
}
