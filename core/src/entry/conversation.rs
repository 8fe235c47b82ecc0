//! Replicated changes to conversations and device cursors.

use rkyv::{Archive, Deserialize, Serialize};

use super::AsStr;
use crate::model::id::{ChannelId, Name};

/// A change to a user's conversation row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConversationChange {
    pub uid: Name,
    pub channel: ChannelId,
    pub action: ConversationAction,
}

/// An update to a conversation row (docs/concepts/conversations.md).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConversationAction {
    /// Creates the row if it does not exist.
    OpenIfAbsent {
        /// The read position of a new row.
        read_to: u64,
    },
    /// Overwrites the read position and keeps the deletion mark.
    Reopen { read_to: u64 },
    /// Advances the read position. Creates a missing row if `read_to` > 0.
    ReadTo { read_to: u64 },
    /// Messages up to this seq are hidden; only an existing row changes.
    DeleteTo {
        /// The last hidden seq.
        seq: u64,
    },
    /// Deletes the row.
    Remove,
    /// Advances the read position of an existing row.
    AckTo { read_to: u64 },
    /// The user joined. Messages up to `read_to` count as read, and earlier command messages are
    /// skipped.
    Join { read_to: u64 },
    /// The user left. Removes the conversation and the command message cursor.
    Leave,
    /// An existing row is hidden until [`Self::Show`] or [`Self::Join`].
    Hide,
    /// Unhides a row without changing it.
    Show,
    /// Creates a missing command message cursor. Messages up to `read_to` were sent before the user
    /// became a recipient.
    CreateCursor {
        /// The read position of a new row.
        read_to: u64,
    },
}

/// A change to one device's command message cursors.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct DeviceChange {
    #[rkyv(with = AsStr)]
    pub uid: Name,
    /// The device ID sent in CONNECT.
    #[rkyv(with = AsStr)]
    pub device_id: Name,
    pub action: DeviceAction,
}

/// A cursor update. All but `Register` require a registered device.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum DeviceAction {
    /// The device requested command messages and has its own cursors from now on.
    Register,
    /// Records how far the device has fetched, replacing the previous fetch.
    MarkFetched {
        /// By command channel.
        positions: Vec<(ChannelId, u64)>,
    },
    /// Acknowledges the last fetch.
    AckFetched,
    /// Acknowledges one pushed command message.
    Acknowledge {
        /// The command channel.
        channel: ChannelId,
        seq: u64,
    },
    /// Passes expired command messages up to `seq`.
    Skip {
        /// The command channel.
        channel: ChannelId,
        seq: u64,
    },
}

impl DeviceChange {
    /// The approximate size in bytes.
    pub fn size(&self) -> usize {
        let channels = match &self.action {
            DeviceAction::MarkFetched { positions } => {
                positions.iter().map(|(channel, _)| 32 + channel.id.len()).sum()
            }
            DeviceAction::Acknowledge { channel, .. } | DeviceAction::Skip { channel, .. } => {
                channel.id.len()
            }
            DeviceAction::Register | DeviceAction::AckFetched => 0,
        };
        96 + self.uid.len() + self.device_id.len() + channels
    }
}
