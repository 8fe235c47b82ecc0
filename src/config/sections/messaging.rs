//! Message and conversation settings.

use std::time::Duration;

use crate::config::{keys, parsing::reader::Reader};

/// Channels, conversations and redelivery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Messaging {
    /// Maximum number of conversations returned by a sync.
    pub conversation_max: usize,
    /// Send responses and EVENTs also carry the message ID as a string.
    pub id_strings: bool,
    /// A sync returns conversations with the system account.
    pub system_conversations: bool,
    /// Delay before redelivering an unacknowledged RECV.
    pub retry_interval: Duration,
    /// Interval between checks for unacknowledged RECVs.
    pub retry_scan_interval: Duration,
    /// Maximum number of redeliveries.
    pub retry_max: u32,
}

impl Messaging {
    pub(in crate::config) fn read(reader: &mut Reader<'_>) -> Messaging {
        Messaging {
            conversation_max: reader.count(&keys::CONVERSATION_MAX),
            id_strings: reader.flag(&keys::ID_STRINGS_ON),
            system_conversations: reader.flag(&keys::CONVERSATION_SYSTEM),
            retry_interval: reader.duration(&keys::RETRY_INTERVAL),
            retry_scan_interval: reader.duration(&keys::RETRY_SCAN),
            retry_max: reader.number_u32(&keys::RETRY_MAX),
        }
    }
}
