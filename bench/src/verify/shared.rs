//! Verifies groups whose members are spread over all parts. A sender's ledger covers the members
//! of its own part. The other parts record what they receive, and learn afterwards what was sent.

use std::collections::{HashMap, HashSet};

use serde::{Deserialize, Serialize};

use crate::verify::ledger::{Ack, BitSet};

/// The run ID of the sender's part, the sender and its client seq.
pub(crate) type MessageId = (u64, usize, u32);

/// A message to a shared group that was not rejected.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Sent {
    pub(crate) id: MessageId,
    pub(crate) channel: String,
    /// In ns.
    pub(crate) time: u64,
    pub(crate) is_stored: bool,
}

#[derive(Default)]
pub(crate) struct SharedGroups {
    channels: HashSet<String>,
    /// The run IDs of the parts.
    runs: HashSet<u64>,
    /// When this part began to record deliveries, in ns.
    pub(crate) since: u64,
    sent: HashMap<MessageId, Sent>,
    /// The connections that have received each message of another part.
    pub(crate) received: HashMap<MessageId, BitSet>,
}

impl SharedGroups {
    pub(crate) fn new(channels: HashSet<String>, runs: HashSet<u64>, since: u64) -> Self {
        Self { channels, runs, since, ..Self::default() }
    }

    pub(crate) fn on_send(&mut self, id: MessageId, channel: &str, time: u64) {
        if let Some(channel) = self.channels.get(channel).cloned() {
            self.sent.insert(id, Sent { id, channel, time, is_stored: false });
        }
    }

    pub(crate) fn on_ack(&mut self, id: MessageId, ack: Ack) {
        if ack == Ack::Rejected {
            self.sent.remove(&id);
        } else if let Some(sent) = self.sent.get_mut(&id) {
            sent.is_stored = ack == Ack::Stored;
        }
    }

    /// Returns whether this is the first delivery, or `None` for a message of another run.
    pub(crate) fn on_recv(&mut self, id: MessageId, conn_id: usize) -> Option<bool> {
        let bit = u32::try_from(conn_id).ok().filter(|_| self.runs.contains(&id.0))?;
        Some(self.received.entry(id).or_default().set(bit))
    }

    pub(crate) fn take_sent(&mut self) -> Vec<Sent> {
        self.sent.drain().map(|(_, sent)| sent).collect()
    }
}
