//! What nodes ask each other about the cluster itself, beside Raft and messaging: rare, small, JSON.
//! Unknown fields are skipped, so that nodes of two versions understand each other; a question that an
//! older release does not know is answered with [`ControlResponse::Failed`].

use serde::{Deserialize, Serialize};

use super::{founding::Introduction, log_line::LogLine, metadata::Member};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "ask", rename_all = "snake_case")]
pub enum ControlRequest {
    /// To a node of a first list, before there are links: who are you, and what do you have?
    Introduce {
        /// Whoever asks.
        own: Introduction,
    },
    /// To another member: this is where the asking node is now.
    Here {
        /// Where its links are accepted.
        addr: String,
    },
    /// Like [`Self::Here`], and requests the addresses of all members.
    Addresses { addr: String },
    /// To the leader of a slot: compare its replicas.
    Verify { slot: u16 },
    /// To a replica: stop applying entries until [`Self::Hash`] arrives.
    PauseApply { slot: u16 },
    /// To a paused replica: hash the state at this log index.
    Hash { slot: u16, index: u64 },
    /// To a shard of the own node: your replicas may not vote before they were taken in anew.
    Distrust,
    /// To a shard of the own node: message ids may stand for times up to this.
    IdTimes {
        /// They skip all times up to this, in Unix ms.
        after_ms: i64,
        /// In Unix ms.
        until_ms: i64,
    },
    /// To the first shard of the own node: the majority is lost for ever, make a cluster of this node alone.
    Recover,
    /// To a shard of the own node, for the same: your replicas are the only ones from now on.
    RecoverShard,
    /// To the leader of group 0 (any node passes it on): take this node in, or note its addresses.
    #[serde(rename = "enter")]
    Join {
        /// Its id.
        node: u64,
        /// Where its links are accepted.
        addr: String,
        /// The base URL of its HTTP API.
        api_url: String,
        /// Of the settings that all nodes must share.
        fingerprint: u64,
        /// It has nothing on disk.
        blank: bool,
        /// The newest format of entries that it reads.
        #[serde(default = "first_format")]
        format: u8,
        /// Entries that its directory holds.
        #[serde(default)]
        entries: u64,
        /// How often this was passed on.
        #[serde(default)]
        hops: u8,
    },
    /// To a shard: what do your groups look like?
    Groups,
    /// To the leader of a slot: these are to be its voters.
    SetVoters {
        slot: u16,
        /// All of them.
        voters: Vec<u64>,
    },
    /// To a shard whose replica of a slot is none any more, and has not heard of it: close it.
    Close { slot: u16 },
    /// To the leader of a slot: let this voter lead.
    Transfer { slot: u16, to: u64 },
    /// To a shard of the own node, which stops: hand over what it leads.
    HandOver,
    /// To the leader of group 0: change a node's status, or remove its entry.
    Node {
        node: u64,
        change: NodeChange,
        /// How often this was passed on.
        #[serde(default)]
        hops: u8,
    },
    /// To the shard of a slot: what does your log hold?
    Logs {
        /// The slot; 65535: group 0.
        slot: u16,
        /// Only what is newer.
        after: Option<u64>,
        /// Only what is older.
        before: Option<u64>,
        /// How many entries at most.
        limit: u64,
    },
    /// To the first shard: what the API of a node asks of another's, in its own words.
    Report { asked: String },
}

/// What an operator wants of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeChange {
    /// Give up its share and go.
    Leave,
    /// Stay after all.
    Stay,
    /// Lead nothing from now on, and keep the rest.
    Drain,
    /// Lead its share again.
    Resume,
    /// It will come again from this address, with an empty directory or its own.
    Replace {
        /// `host:port`.
        addr: String,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "answer", rename_all = "snake_case")]
pub enum ControlResponse {
    Done,
    /// To [`ControlRequest::Addresses`].
    Addresses {
        nodes: Vec<(u64, String)>,
    },
    /// To [`ControlRequest::Verify`]: the hash of each node's replica, or why there is none.
    Verified {
        index: u64,
        hashes: Vec<(u64, Result<String, String>)>,
    },
    /// To [`ControlRequest::Verify`]: still in progress; repeat the request.
    Pending,
    /// To [`ControlRequest::PauseApply`]: the replica stops at this index.
    Paused {
        index: u64,
    },
    /// To [`ControlRequest::Hash`], in hexadecimal.
    Hash {
        hash: String,
    },
    /// To [`ControlRequest::Introduce`].
    Introduced {
        /// Whoever answers.
        own: Introduction,
    },
    /// To [`ControlRequest::Recover`] and [`ControlRequest::RecoverShard`].
    Recovered(Recovered),
    /// To [`ControlRequest::Join`]: what the new node must know.
    #[serde(rename = "entered")]
    Joined {
        /// The cluster's number.
        cluster_id: u64,
        secret: Vec<u8>,
        nodes: Vec<(u64, Member)>,
    },
    /// To [`ControlRequest::Groups`].
    Groups {
        /// One item per group of the shard.
        groups: Vec<GroupReport>,
        /// The shards of the node.
        shard_count: u16,
        /// Seconds since the node started.
        #[serde(default)]
        uptime_s: u64,
        /// What it runs.
        #[serde(default)]
        version: String,
        /// The newest format of entries that it reads.
        #[serde(default = "first_format")]
        format: u8,
        /// What its wall clock shows, Unix ms; 0: it does not say.
        #[serde(default)]
        unix_ms: i64,
    },
    /// To [`ControlRequest::Logs`].
    Logs {
        /// The entries, ascending.
        lines: Vec<LogLine>,
        /// Up to which index the replica has applied.
        applied: u64,
        /// The last index of its log.
        last: u64,
    },
    /// To [`ControlRequest::Report`].
    Report {
        /// The answer.
        told: String,
    },
    /// Not carried out; the text says why and, if anything can be done, what.
    Failed {
        reason: String,
        /// It may work later.
        retry: bool,
    },
}

/// What became of the slots of a node that is a cluster of its own now.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovered {
    /// Slots of which it had a replica.
    pub kept: Vec<u16>,
    /// Those of them whose replica was a new one, or had lost its log: they may lack much.
    pub doubtful: Vec<u16>,
    /// Slots that begin anew, with nothing.
    pub lost: Vec<u16>,
}

/// What nodes read that say nothing of formats.
fn first_format() -> u8 {
    1
}

/// A group on a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupReport {
    /// The slot; 65535: group 0.
    pub slot: u16,
    /// Who leads, as far as the replica knows.
    pub leader: Option<u64>,
    /// The replica leads, and a majority follows it.
    pub leads: bool,
    pub term: u64,
    /// Of both sets while a change is under way.
    pub voters: Vec<u64>,
    /// The sets that are in force then.
    pub voter_sets: Vec<Vec<u64>>,
    pub learners: Vec<u64>,
    /// Index of the last entry in its log.
    pub last: u64,
    /// Index of the last entry that is applied.
    pub applied: u64,
    /// The last entry known to be committed.
    pub committed: u64,
    /// A change of members is under way.
    pub changing: bool,
    /// The replica began with nothing and may not vote before it was taken in anew.
    #[serde(rename = "muted")]
    pub non_voting: bool,
    /// Leadership should not be moved to its node.
    pub retiring: bool,
    /// It leads, but applies none of its pending entries.
    pub stalled: bool,
    /// Members that are seconds behind this leader.
    pub lagging: Vec<u64>,
}

impl ControlResponse {
    /// A failure that may pass.
    pub fn later(reason: impl Into<String>) -> Self {
        Self::Failed { reason: reason.into(), retry: true }
    }

    pub fn refuse(reason: impl Into<String>) -> Self {
        Self::Failed { reason: reason.into(), retry: false }
    }
}

/// The bytes of a message.
pub fn to_bytes<T: Serialize>(message: &T) -> bytes::Bytes {
    // Nothing in a message has no form in JSON.
    serde_json::to_vec(message).unwrap_or_default().into()
}

/// Reads what another node asks.
pub fn read_request(bytes: &[u8]) -> Result<ControlRequest, String> {
    serde_json::from_slice(bytes).map_err(|error| error.to_string())
}

pub(crate) fn read_response(bytes: &[u8]) -> ControlResponse {
    serde_json::from_slice(bytes).unwrap_or_else(|error| ControlResponse::later(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_come_back_and_unknown_fields_are_skipped() {
        let request = ControlRequest::SetVoters { slot: 3, voters: vec![1, 2] };
        assert_eq!(read_request(&to_bytes(&request)), Ok(request));
        let newer = br#"{"ask":"transfer","slot":1,"to":2,"gently":true}"#;
        assert_eq!(read_request(newer), Ok(ControlRequest::Transfer { slot: 1, to: 2 }));
        assert!(read_request(b"{}").is_err());
        let released =
            br#"{"ask":"enter","node":2,"addr":"h:2","api_url":"","fingerprint":1,"blank":true}"#;
        assert!(matches!(
            read_request(released),
            Ok(ControlRequest::Join { node: 2, format: 1, .. })
        ));
        assert!(matches!(read_response(b"?"), ControlResponse::Failed { retry: true, .. }));
    }
}
