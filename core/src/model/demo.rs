//! The boundary between the chat demo and real users, and the limits of its sends
//! (docs/develop/demo.md). Anyone can get a demo account, so nothing crosses it.

use super::{channel_info::kind, id::ChannelId, message::Message};
use crate::protocol::reason_code::Code;

/// The end of every demo uid, group ID and room ID.
pub const SUFFIX: &str = "____demo";
/// The prefix of the demo's keys in the metadata group.
pub const KEY_PREFIX: &str = "demo/";
/// The bytes of a message's payload, `client_msg_no`, topic and stream number.
pub const MESSAGE_SIZE_MAX: usize = 32 << 10;
/// SENDs per second and connection, accepted or not.
pub const SENDS_PER_SECOND_MAX: u32 = 20;
/// The send rate of a channel, where each message counts at least 1 KiB.
pub const CHANNEL_KIB_PER_SECOND: u32 = 2;
/// A channel's burst, in seconds' worth of that rate.
pub const CHANNEL_BURST_S: u64 = 64;

/// Whether this is a demo uid, or the ID of a demo group or room.
#[inline]
pub fn is_name(id: &str) -> bool {
    id.ends_with(SUFFIX)
}

/// Whether a channel is closed to real users and integrations. A demo name can be any part of a
/// compound ID.
#[inline]
pub fn is_reserved(channel: &ChannelId) -> bool {
    channel.id.len() >= SUFFIX.len() && channel.id.contains(SUFFIX)
}

/// Whether a user and a channel are on the same side of the boundary.
#[inline]
pub fn may_reach(uid: &str, channel: &ChannelId) -> bool {
    if !is_name(uid) {
        return !is_reserved(channel);
    }
    match channel.kind {
        kind::PERSON => channel.id.split('@').all(is_name),
        kind::GROUP | kind::LIVE => is_name(&channel.id),
        _ => false,
    }
}

/// What counts against [`MESSAGE_SIZE_MAX`] and [`CHANNEL_KIB_PER_SECOND`].
pub(crate) fn size_of(message: &Message) -> usize {
    let Message { payload, client_msg_no, topic, stream_no, .. } = message;
    payload.len() + client_msg_no.len() + topic.len() + stream_no.len()
}

/// Validates a demo session's message before it is routed, so that it cannot make a leader load a
/// real channel. Streams have rows of their own, so only the demo's backend starts them.
#[cold]
pub(crate) fn check_send(message: &Message) -> Code {
    if !may_reach(&message.from, &message.channel) {
        Code::ChannelNotExist
    } else if size_of(message) > MESSAGE_SIZE_MAX || message.is_stream() {
        Code::NotAllowSend
    } else {
        Code::Success
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_channel_is_reachable_from_both_sides() {
        let (demo, real, nobody) = ((true, false), (false, true), (false, false));
        for (id, channel_kind, expected) in [
            ("ann____demo@bob____demo", kind::PERSON, demo),
            ("club____demo", kind::GROUP, demo),
            ("show____demo", kind::LIVE, demo),
            ("ann@bob", kind::PERSON, real),
            ("club", kind::GROUP, real),
            ("ann____demo@bob", kind::PERSON, nobody),
            ("bob@ann____demo", kind::PERSON, nobody),
            ("ann____demo@bob____demo____cmd", kind::PERSON, nobody),
            ("club____demo____cmd", kind::GROUP, nobody),
            ("ann____demo@bob____demo", kind::AGENT, nobody),
            ("ann____demo|shop", kind::CUSTOMER_SERVICE, nobody),
            ("bob|shop____demo", kind::CUSTOMER_SERVICE, nobody),
            ("ann____demo", kind::VISITORS, nobody),
            ("news____demo", kind::INFO, nobody),
        ] {
            let channel = ChannelId::new(id, channel_kind);
            let found = (may_reach("ann____demo", &channel), may_reach("ann", &channel));
            assert_eq!(found, expected, "{channel:?}");
        }
    }
}
