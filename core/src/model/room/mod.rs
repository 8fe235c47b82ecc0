//! Rooms: live channels that connections watch without becoming members (docs/develop/rooms.md).

mod state;
mod ticket;

use std::{fmt, ops::RangeInclusive};

use rkyv::{Archive, Deserialize, Serialize};

pub(crate) use self::ticket::TicketError;
pub use self::{state::Room, ticket::TicketKey};
use crate::{
    entry::{AsStr, AsStrList},
    model::id::{ChannelId, Name, RaftGroupId, names_size},
};

pub const RATE: RangeInclusive<u16> = 1..=1_000;
pub const SLOW_MODE_MAX: u16 = 3_600;
pub const BACKLOG_MAX: u8 = 50;
/// The bytes of a secret that is not empty.
pub const SECRET_SIZE: RangeInclusive<usize> = 16..=256;
pub const KICK_COUNT_MAX: usize = 1_000;
pub const BAR_SECONDS_MAX: u32 = 30 * 24 * 3_600;
/// Bars in force per room.
pub const BAR_COUNT_MAX: usize = 100_000;
/// The rooms that one connection may watch.
pub const WATCHED_COUNT_MAX: usize = 16;
/// The payload bytes of a viewer's message.
pub const VIEWER_PAYLOAD_SIZE_MAX: usize = 4 << 10;
/// The bytes of its `client_msg_no`, topic and stream number, which every viewer also receives.
pub const VIEWER_HEADER_SIZE_MAX: usize = 1 << 10;
/// The rooms in one [`RoomReply::List`].
pub const LIST_COUNT_MAX: usize = 100;

/// A secret or ticket, which `Debug` hides (G19).
#[derive(Clone, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Credential(pub String);

impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credential(..)")
    }
}

/// A room's settings, except its secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct RoomSettings {
    /// Messages per second from all viewers together.
    pub rate: u16,
    /// Seconds between the messages of one uid.
    pub slow_mode: u16,
    pub is_muted: bool,
    /// Stored messages that are replayed on joining.
    pub backlog: u8,
}

impl Default for RoomSettings {
    fn default() -> Self {
        Self { rate: 20, slow_mode: 0, is_muted: false, backlog: 0 }
    }
}

/// New settings. `None` keeps the current value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct RoomUpdate {
    pub rate: Option<u16>,
    pub slow_mode: Option<u16>,
    pub is_muted: Option<bool>,
    pub backlog: Option<u8>,
    /// If empty, joining needs no ticket.
    pub secret: Option<Credential>,
}

/// A replicated change to a room.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct RoomCommand {
    /// A live channel.
    pub channel: ChannelId,
    pub change: RoomChange,
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum RoomChange {
    /// Creates the room and its channel if necessary.
    Update(RoomUpdate),
    /// Removes these users' viewers and bars them. 0 seconds lift a bar.
    Kick {
        #[rkyv(with = AsStrList)]
        uids: Vec<Name>,
        seconds: u32,
    },
    /// Deletes some of the bars that have ended.
    Prune,
    /// Deletes some of the bars, and with the last one the room.
    Delete,
}

impl RoomCommand {
    /// The approximate encoded size in bytes.
    pub(crate) fn size(&self) -> usize {
        96 + self.channel.id.len()
            + match &self.change {
                RoomChange::Update(update) => update.secret.as_ref().map_or(0, |s| s.0.len()),
                RoomChange::Kick { uids, .. } => names_size(uids),
                RoomChange::Prune | RoomChange::Delete => 0,
            }
    }
}

/// An API request about rooms. The API validates all ranges.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum RoomRequest {
    /// By room ID → [`Reply::Done`](crate::request::Reply::Done). A kick may instead get
    /// [`RoomReply::NotFound`] or [`RoomReply::TooManyBars`], and a prune the former if no bar has ended.
    /// A deletion is repeated until the room is not found.
    Change(RoomCommand),
    /// By room ID → [`RoomReply::Status`] or [`RoomReply::NotFound`].
    Read(#[rkyv(with = AsStr)] Name),
    /// To this Raft group → [`RoomReply::List`].
    List(RaftGroupId),
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum RoomReply {
    NotFound,
    TooManyBars,
    Status(RoomStatus),
    /// The rooms with the most viewers, in descending order. Rooms without viewers are omitted.
    List(Vec<RoomViewers>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct RoomStatus {
    pub settings: RoomSettings,
    pub has_secret: bool,
    pub is_closed: bool,
    /// Joined connections in the cluster.
    pub viewers: u32,
    /// Bars in force.
    pub bars: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct RoomViewers {
    #[rkyv(with = AsStr)]
    pub room: Name,
    pub viewers: u32,
}
