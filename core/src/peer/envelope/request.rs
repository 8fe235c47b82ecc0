//! Requests between shards, and their responses.

use std::sync::Arc;

use rkyv::{Archive, Deserialize, Serialize};

use super::Part;
use crate::{
    entry::{AsStr, AsStrList},
    model::{
        id::{ChannelId, Name, NodeId, SessionAddr, names_size},
        jwt::TokenGrant,
    },
    protocol::reason_code::Code,
    request::{Reply, Request},
};

/// A session's credentials, sent to the user's presence owner.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Login {
    pub session: SessionAddr,
    #[rkyv(with = AsStr)]
    pub uid: Name,
    pub device_flag: u8,
    #[rkyv(with = AsStr)]
    pub device_id: Name,
    /// The token as sent.
    #[rkyv(with = AsStr)]
    pub token: Name,
}

impl Login {
    fn size(&self) -> usize {
        self.uid.len() + self.device_id.len() + self.token.len()
    }
}

/// A login whose JWT was verified by the session's node.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct JwtLogin {
    /// The released encoding has no field for the time of issue, so it replaces the token.
    pub login: Login,
    /// The device level.
    pub level: u8,
}

impl JwtLogin {
    pub(crate) fn new(login: Login, grant: TokenGrant) -> Self {
        let token = grant.issued_ms.map(|ms| ms.to_string()).unwrap_or_default().into();
        Self { login: Login { token, ..login }, level: grant.level }
    }

    /// See [`TokenGrant::issued_ms`].
    pub(crate) fn issued_ms(&self) -> Option<i64> {
        self.login.token.parse().ok()
    }
}

/// An authorization check that a send needs from another Raft group (ARCHITECTURE.md#operations-across-raft-groups).
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum RemoteLookup {
    /// Whether `sender` may send to `receiver`. Handled by the receiver's presence owner.
    Person {
        #[rkyv(with = AsStr)]
        sender: Name,
        #[rkyv(with = AsStr)]
        receiver: Name,
    },
    /// Whether `sender` may send to `channel`, ignoring its flags. Handled by the channel's leader.
    Member {
        #[rkyv(with = AsStr)]
        sender: Name,
        /// The base channel.
        channel: ChannelId,
    },
    /// Whether `sender` may store a command message for the recipients of `base`. The channel's
    /// leader responds once every recipient has a cursor.
    Commands {
        #[rkyv(with = AsStr)]
        sender: Name,
        /// Skips the sender checks.
        trusted: bool,
        base: ChannelId,
    },
}

impl RemoteLookup {
    /// The ID whose Raft group serves it.
    pub(crate) fn target(&self) -> &str {
        match self {
            Self::Person { receiver, .. } => receiver,
            Self::Member { channel, .. } | Self::Commands { base: channel, .. } => &channel.id,
        }
    }
}

/// A request that must not take effect after its caller has timed out.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct TimedRequest {
    pub request: Request,
    /// By the receiving node's `Now::mono_ms`.
    pub deadline_ms: u64,
}

/// A request to a Raft group's leader or a specific shard.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum ShardRequest {
    /// An HTTP API request.
    Api(Request),
    /// Authenticates and registers a session.
    Login(Login),
    /// Authorizes a send.
    Lookup(RemoteLookup),
    /// Returns those uids, all of one Raft group, that have no master session.
    Offline {
        #[rkyv(with = AsStrList)]
        uids: Arc<[Name]>,
    },
    /// Returns a channel's recipients.
    Recipients { channel: ChannelId },
    /// Like [`Self::Login`], with a verified JWT.
    JwtLogin(Box<JwtLogin>),
    /// Returns the members of this set that have a master session: the complement of
    /// [`Self::Offline`] for large channels. Between nodes it travels as a delivery batch, in order
    /// to use the member cache.
    Online { channel: ChannelId, part: Part },
    /// Like [`Self::Api`], or [`ShardResponse::Expired`].
    Timed(Box<TimedRequest>),
}

impl ShardRequest {
    /// The approximate size in memory, in bytes.
    pub(crate) fn size(&self) -> usize {
        let names = match self {
            Self::Api(request) => request.size(),
            Self::Timed(timed) => timed.request.size(),
            Self::Login(login) => login.size(),
            Self::JwtLogin(verified) => verified.login.size(),
            Self::Lookup(RemoteLookup::Person { sender, receiver }) => {
                sender.len() + receiver.len()
            }
            Self::Lookup(RemoteLookup::Member { sender, channel })
            | Self::Lookup(RemoteLookup::Commands { sender, base: channel, .. }) => {
                sender.len() + channel.id.len()
            }
            Self::Offline { uids } => names_size(uids),
            Self::Recipients { channel } | Self::Online { channel, .. } => channel.id.len(),
        };
        256 + names
    }
}

/// The response to a [`ShardRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum ShardResponse {
    /// To [`ShardRequest::Api`].
    Reply(Reply),
    /// To [`ShardRequest::Login`]: the presence owner has registered the session.
    LoginAccepted {
        /// Must be deregistered if it has closed in the meantime.
        session: SessionAddr,
        #[rkyv(with = AsStr)]
        uid: Name,
        /// The device level.
        level: u8,
        /// The user may not send (25).
        send_ban: bool,
    },
    /// To [`ShardRequest::Login`] and [`ShardRequest::Lookup`]: success, or the rejection reason.
    Code(Code),
    /// The shard is not the leader; retry. The outcome of a write is unknown.
    NotLeader,
    /// To [`RemoteLookup::Commands`]: success, and the message's entry must create the sender's
    /// cursor.
    CreateSenderCursor,
    /// To [`ShardRequest::Offline`], [`ShardRequest::Online`] and [`ShardRequest::Recipients`].
    Uids(#[rkyv(with = AsStrList)] Arc<[Name]>),
    /// To [`RemoteLookup::Person`]: success, which may be cached until it is revoked.
    Permit { is_on_allow_list: bool },
    /// To [`ShardRequest::Timed`]: it was dropped, because this node's clock has passed its deadline.
    Expired { node: NodeId, mono_ms: u64 },
}
