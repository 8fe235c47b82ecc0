//! What clients did and saw, and what was done to the nodes.

use std::collections::BTreeMap;

use ::base64::Engine;
use ::base64::prelude::BASE64_STANDARD;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::file::base64;

/// A message as history gives it.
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
    /// A message as the HTTP API shows it. Panics when it is none.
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
    /// The channel, by one name for all its members.
    pub channel: String,
    pub sender: String,
    pub client_msg_no: String,
    #[serde(with = "base64")]
    pub payload: Vec<u8>,
    /// Which connection; every HTTP request is one of its own.
    pub connection: u64,
    /// Place among the writes of that connection.
    pub place: u64,
    /// When the user wanted it sent: earlier than it was, if there was no connection.
    pub wanted: u64,
    pub sent: u64,
    pub outcome: Outcome,
}

/// How an attempt ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// Success was answered. HTTP tells no seq.
    Acked {
        at: u64,
        id: i64,
        seq: Option<u32>,
    },
    /// A refusal was answered.
    Refused {
        reason: u8,
    },
    Unknown,
}

/// The refusal that asks for another try. What it answers may have been on its way already (a
/// leader that lost its majority cannot know), so it counts as unknown.
pub const TRY_AGAIN: u8 = 15;
/// The rejection under load: this attempt stored nothing, and the client may retry.
pub const RATE_LIMITED: u8 = 22;
/// The definite rejection of a cluster that is out of disk space.
pub(super) const DISK_FULL: u8 = 31;

impl Attempt {
    /// Whether this attempt definitely stored nothing.
    pub(super) fn is_refused(&self) -> bool {
        matches!(self.outcome, Outcome::Refused { reason } if reason != TRY_AGAIN)
    }

    pub(super) fn is_rate_limited(&self) -> bool {
        self.outcome == Outcome::Refused { reason: RATE_LIMITED }
    }

    pub(super) fn acked(&self) -> Option<u64> {
        match self.outcome {
            Outcome::Acked { at, .. } => Some(at),
            Outcome::Refused { .. } | Outcome::Unknown => None,
        }
    }
}

/// A channel from seq `from` to its end, as one reader got it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Read {
    pub channel: String,
    pub reader: String,
    pub start: u64,
    pub end: u64,
    pub from: u32,
    /// Made after all had settled: it says what the channel is.
    pub settled: bool,
    pub messages: Vec<Stored>,
}

impl Read {
    /// The last seq of the channel, as far as this read tells.
    pub(super) fn last(&self) -> u32 {
        self.messages.last().map_or(self.from - 1, |stored| stored.seq)
    }
}

/// A RECV, in the order in which its connection got them.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Push {
    pub uid: String,
    pub channel: String,
    pub connection: u64,
    pub at: u64,
    pub message: Stored,
}

/// A connection of a user, from CONNACK to when the client saw or made its end.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Session {
    pub uid: String,
    pub connection: u64,
    pub node: u16,
    pub open: u64,
    /// None while it lives.
    pub closed: Option<u64>,
}

/// A change of who belongs to a channel. The members that a group begins with are added, too.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Membership {
    pub channel: String,
    pub uid: String,
    pub added: bool,
    pub sent: u64,
    /// When it was acknowledged; None: it may have happened, or still happen.
    pub answered: Option<u64>,
}

/// A user says to have read a channel, or deletes what there is in it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Position {
    pub channel: String,
    pub uid: String,
    /// Up to this message; None: to its end.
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

/// The numbers of a conversation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    pub last_seq: u32,
    pub read_seq: u32,
    pub unread: u32,
}

/// Who of these users is online, as a node tells it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Presence {
    pub node: u16,
    pub start: u64,
    pub end: u64,
    pub asked: Vec<String>,
    pub online: Vec<String>,
}

/// What was done to the cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Fault {
    pub kind: Kind,
    /// To these nodes.
    pub nodes: Vec<u16>,
    pub start: u64,
    /// When it was over: healed, continued, or serving again.
    pub end: u64,
    /// Whether a majority could work together in between.
    pub quorum: bool,
}

/// Kinds of faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// SIGKILL, or an end by itself because the disk reports errors.
    Kill,
    /// SIGSTOP.
    Pause,
    /// No packet from or to these hosts, then SIGKILL: nobody is told.
    Vanish,
    /// No packet between these nodes and the others, one way or both.
    Cut,
    /// The same, begun and ended again and again until the fault is over.
    Flap,
    /// Free space is below the reserve.
    DiskFull,
    /// Late and lost packets, or a slow disk.
    Slow,
    /// SIGKILL, and the data directory emptied.
    Wipe,
    /// SIGTERM.
    Stop,
    /// A node joins.
    Join,
}

/// A request on an open connection to a node without a fault that got no answer in time.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Silence {
    pub what: String,
    pub node: u16,
    pub from: u64,
    pub to: u64,
}

/// How slots are spread, as a node tells it: node to (replicas, leaders).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Spread {
    pub at: u64,
    pub nodes: BTreeMap<u16, (u32, u32)>,
}
