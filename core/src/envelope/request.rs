//! Requests between shards, and their responses.

use std::sync::Arc;

use rkyv::{Archive, Deserialize, Serialize};

use super::Part;
use crate::{
    code::Code,
    entry::{AsText, AsTexts},
    id::{ChannelId, Name, SessionAddr, names_size},
    request::{Reply, Request},
};

/// What a session proves itself with, asked of the uid's home.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Login {
    pub session: SessionAddr,
    #[rkyv(with = AsText)]
    pub uid: Name,
    pub device_flag: u8,
    #[rkyv(with = AsText)]
    pub device_id: Name,
    /// The token as sent.
    #[rkyv(with = AsText)]
    pub token: Name,
}

impl Login {
    fn size(&self) -> usize {
        self.uid.len() + self.device_id.len() + self.token.len()
    }
}

/// A session that has proven itself by a JWT, which its own node has looked at.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct JwtLogin {
    /// Without its token.
    pub login: Login,
    /// The level of the device.
    pub level: u8,
}

/// A rule of another slot that a send depends on (ARCHITECTURE.md#across-slots).
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Question {
    /// May `sender` write to the user `receiver`? Answered by the receiver's home.
    Person {
        #[rkyv(with = AsText)]
        sender: Name,
        #[rkyv(with = AsText)]
        receiver: Name,
    },
    /// May `sender` write to `channel`? Answered by that channel's slot; flags are not looked at.
    Member {
        #[rkyv(with = AsText)]
        sender: Name,
        /// The base channel.
        channel: ChannelId,
    },
    /// May `sender` have a command stored for the recipients of `base`, and has each of them a row
    /// for its position? Answered by that channel's slot when they have.
    Commands {
        #[rkyv(with = AsText)]
        sender: Name,
        /// The sender checks pass.
        trusted: bool,
        base: ChannelId,
    },
}

/// A request to a slot's leader, or to a certain shard.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum ShardRequest {
    /// One of the API.
    Api(Request),
    /// May this session in?
    Login(Login),
    /// A rule.
    Question(Question),
    /// Who of these uids of one slot has no master session?
    Absent {
        #[rkyv(with = AsTexts)]
        uids: Arc<[Name]>,
    },
    /// Who gets the messages of a channel?
    Recipients { channel: ChannelId },
    /// The same of one whose JWT was good. Not for a node that does not read it ([`crate::link::reads`]).
    JwtLogin(Box<JwtLogin>),
    /// Which members of this set have a master session? The complement of [`Self::Absent`] for large channels. Between
    /// nodes it travels as a parcel, in order to use the member cache.
    Online { channel: ChannelId, part: Part },
}

impl ShardRequest {
    /// About how many bytes it takes in memory.
    pub(crate) fn size(&self) -> usize {
        let names = match self {
            Self::Api(request) => request.size(),
            Self::Login(login) => login.size(),
            Self::JwtLogin(proven) => proven.login.size(),
            Self::Question(Question::Person { sender, receiver }) => sender.len() + receiver.len(),
            Self::Question(Question::Member { sender, channel })
            | Self::Question(Question::Commands { sender, base: channel, .. }) => {
                sender.len() + channel.id.len()
            }
            Self::Absent { uids } => names_size(uids),
            Self::Recipients { channel } | Self::Online { channel, .. } => channel.id.len(),
        };
        256 + names
    }
}

/// What comes back.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum ShardResponse {
    /// To [`ShardRequest::Api`].
    Reply(Reply),
    /// To [`ShardRequest::Login`]: the session is known at its home.
    Welcome {
        /// The session: if it is gone meanwhile its home must forget it.
        session: SessionAddr,
        #[rkyv(with = AsText)]
        uid: Name,
        /// The level of the device.
        level: u8,
        /// The user may not send (25).
        send_ban: bool,
    },
    /// To [`ShardRequest::Login`] and [`ShardRequest::Question`]: success, or why not.
    Code(Code),
    /// Whoever was asked does not lead the slot (any more): ask again. Whether a change was carried
    /// out is not known.
    NotLeader,
    /// To [`Question::Commands`]: success, and the command's entry makes the sender's row.
    OpensSender,
    /// To [`ShardRequest::Absent`], [`ShardRequest::Online`] and [`ShardRequest::Recipients`].
    Uids(#[rkyv(with = AsTexts)] Arc<[Name]>),
}
