//! Message and conversation settings.

use crate::config::{keys, parsing::reader::Reader};

/// Message and conversation settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Messaging {
    /// Maximum number of conversations returned by a sync.
    pub conversation_max: usize,
    /// Messages that one search examines.
    pub search_scan_max: usize,
    /// EVENTs also carry the message ID as a string.
    pub id_strings: bool,
    /// A message of a person channel names the reader's peer as its channel.
    pub peer_channel_id: bool,
    /// A sync returns conversations with the system account.
    pub system_conversations: bool,
}

impl Messaging {
    pub(in crate::config) fn read(reader: &mut Reader<'_>) -> Messaging {
        Messaging {
            conversation_max: reader.count(&keys::CONVERSATION_MAX),
            search_scan_max: reader.count(&keys::SEARCH_SCAN_MAX),
            id_strings: reader.flag(&keys::ID_STRINGS_ON),
            peer_channel_id: reader.flag(&keys::PEER_CHANNEL_ID_ON),
            system_conversations: reader.flag(&keys::CONVERSATION_SYSTEM),
        }
    }
}
