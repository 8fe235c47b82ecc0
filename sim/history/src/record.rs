//! History records: client operations, observations and faults.

use std::collections::BTreeMap;

use ::base64::{Engine, prelude::BASE64_STANDARD};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{Limits, file::base64};

/// A stored message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stored {
    pub seq: u32,
    pub id: i64,
    pub from: String,
    pub client_msg_no: String,
    #[serde(with = "base64")]
    pub payload: Vec<u8>,
}

impl Stored {
    /// Parses a message from the HTTP API. Panics if it is malformed.
    pub fn read(message: &Value) -> Self {
        let text = |key: &str| message[key].as_str().unwrap_or_default().to_owned();
        Self {
            seq: u32::try_from(message["message_seq"].as_u64().unwrap()).unwrap(),
            id: message["message_id"].as_i64().unwrap(),
            from: text("from_uid"),
            client_msg_no: text("client_msg_no"),
            payload: BASE64_STANDARD.decode(text("payload")).unwrap(),
        }
    }
}

/// One attempt to send a message. The same (sender, client_msg_no) may be attempted again.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Attempt {
    /// The canonical channel name, which is the same for all members.
    pub channel: String,
    pub sender: String,
    pub client_msg_no: String,
    #[serde(with = "base64")]
    pub payload: Vec<u8>,
    /// The node that it was sent to. Only the checks of faults use it.
    #[serde(default)]
    pub node: u16,
    /// The connection ID. Each HTTP request has its own.
    pub connection: u64,
    /// The position among the connection's writes.
    pub place: u64,
    /// The scheduled send time, which precedes `sent` if the client was disconnected.
    pub wanted: u64,
    pub sent: u64,
    pub outcome: Outcome,
}

/// The result of an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// Acknowledged. HTTP responses carry no seq.
    Acked {
        at: u64,
        id: i64,
        seq: Option<u32>,
    },
    /// Rejected with a reason code.
    Refused {
        reason: u8,
    },
    Unknown,
}

impl Outcome {
    /// The outcome that a SENDACK reports.
    pub fn of_sendack(reason: u8, at: u64, id: i64, seq: u32) -> Self {
        match reason {
            SUCCESS => Self::Acked { at, id, seq: Some(seq) },
            reason => Self::Refused { reason },
        }
    }

    pub(super) fn acked(self) -> Option<u64> {
        match self {
            Self::Acked { at, .. } => Some(at),
            Self::Refused { .. } | Self::Unknown => None,
        }
    }
}

/// The reason code for success.
pub const SUCCESS: u8 = 1;
/// The user is kicked or barred from a room.
pub const BARRED: u8 = 4;
/// The definite rejection of a message that is too large, or is sent to a muted room.
pub const NOT_ALLOWED: u8 = 11;
/// The retryable error. The outcome is unknown, because a leader that lost its quorum may already
/// have replicated the message.
pub const TRY_AGAIN: u8 = 15;
/// The rejection under load: this attempt stored nothing, and the client may retry.
pub const RATE_LIMITED: u8 = 22;
/// The definite rejection of a cluster that is out of disk space.
pub(super) const DISK_FULL: u8 = 31;

impl Attempt {
    /// Whether this attempt definitely stored nothing.
    pub(super) fn is_rejected(&self) -> bool {
        matches!(self.outcome, Outcome::Refused { reason } if reason != TRY_AGAIN)
    }

    pub(super) fn is_rate_limited(&self) -> bool {
        self.outcome == Outcome::Refused { reason: RATE_LIMITED }
    }

    pub(super) fn acked(&self) -> Option<u64> {
        self.outcome.acked()
    }
}

/// One read of a channel, from seq `from` to its end.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Read {
    pub channel: String,
    pub reader: String,
    pub start: u64,
    pub end: u64,
    pub from: u32,
    /// Read after the cluster settled, and therefore authoritative.
    pub settled: bool,
    pub messages: Vec<Stored>,
}

impl Read {
    /// The channel's last seq according to this read.
    pub(super) fn last(&self) -> u32 {
        self.messages.last().map_or(self.from - 1, |stored| stored.seq)
    }
}

/// A RECV, recorded in arrival order per connection.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Push {
    pub uid: String,
    pub channel: String,
    pub connection: u64,
    pub at: u64,
    pub message: Stored,
}

/// A user's connection, from CONNACK until the client closed it or saw it close.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Session {
    pub uid: String,
    pub connection: u64,
    pub node: u16,
    pub open: u64,
    /// How long the login took. The server may know the session for that long before `open`.
    #[serde(default)]
    pub login_time: u64,
    /// `None` while open.
    pub closed: Option<u64>,
}

/// A membership change. Initial members are recorded as additions.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Membership {
    pub channel: String,
    pub uid: String,
    pub added: bool,
    pub sent: u64,
    /// The acknowledgement time. If `None`, the change may have been applied or may apply later.
    pub answered: Option<u64>,
}

/// A request to mark a conversation read or to delete it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Position {
    pub channel: String,
    pub uid: String,
    /// The seq up to which it applies; `None` for the whole channel.
    pub seen: Option<u32>,
    pub deletes: bool,
    pub sent: u64,
    pub answered: Option<u64>,
}

/// A user's view of a channel.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Conversation {
    pub channel: String,
    pub uid: String,
    pub start: u64,
    pub end: u64,
    /// Seen after all had settled.
    pub settled: bool,
    /// None: the channel is not among the user's conversations.
    pub state: Option<Counts>,
}

/// A conversation's seqs and unread count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    pub last_seq: u32,
    pub read_seq: u32,
    pub unread: u32,
}

/// A node's response to an online status query.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Presence {
    pub node: u16,
    pub start: u64,
    pub end: u64,
    pub asked: Vec<String>,
    pub online: Vec<String>,
}

/// A time in which the mock hook held up a sender's messages.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HookStall {
    pub sender: String,
    pub start: u64,
    pub end: u64,
}

/// A replica of a group with slots became leader. Only the simulator records this.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct LeaderChange {
    pub at: u64,
}

/// An injected fault.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Fault {
    pub kind: Kind,
    /// The affected nodes.
    pub nodes: Vec<u16>,
    pub start: u64,
    /// When the nodes were reconnected, resumed or serving again.
    pub end: u64,
    /// Whether a quorum remained available during the fault.
    pub quorum: bool,
}

impl Fault {
    /// Whether the fault or the recovery from it overlaps this interval.
    pub(super) fn overlaps(&self, from: u64, to: u64, limits: &Limits) -> bool {
        self.start <= to && self.end.saturating_add(limits.heal.as_nanos() as u64) >= from
    }

    /// Whether the fault leaves no quorum with disk space at this time.
    pub(super) fn fills_disks_at(&self, time: u64) -> bool {
        self.kind == Kind::DiskFull && !self.quorum && (self.start..=self.end).contains(&time)
    }
}

/// Kinds of faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// SIGKILL, or an exit caused by disk errors.
    Kill,
    /// SIGSTOP.
    Pause,
    /// Network isolation followed by SIGKILL, so that no connection is reset.
    Vanish,
    /// A one-way or two-way partition between these nodes and the rest.
    Cut,
    /// A partition that repeatedly starts and heals.
    Flap,
    /// Free space is below the reserve.
    DiskFull,
    /// Packet delay and loss, or a slow disk.
    Slow,
    /// SIGKILL, and the data directory emptied.
    Wipe,
    /// SIGTERM.
    Stop,
    /// A node joins.
    Join,
}

/// A request that timed out on an open connection to a healthy node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RequestTimeout {
    pub what: String,
    pub node: u16,
    pub from: u64,
    pub to: u64,
}

/// Raft group placement reported by a node: (replicas, leaders) per node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Placement {
    pub at: u64,
    pub nodes: BTreeMap<u16, (u32, u32)>,
}
