//! Rate-limited logging of rejected clients. Repeats are suppressed so that clients cannot flood
//! the log. Tokens and payloads are never logged.

use std::hash::{BuildHasher as _, Hash};

use foldhash::fast::FixedState;

use crate::{protocol::reason_code::Code, util::map::Map};

/// How long a repeat is suppressed.
const SUPPRESS_MS: u64 = 60_000;
/// The number of rejections tracked. While none has expired, new ones are not logged.
const COUNT_MAX: usize = 1_024;

/// The time at which each rejection was last logged, keyed by its hash.
#[derive(Debug, Default)]
pub struct RejectionLog(Map<u64, u64>);

impl RejectionLog {
    /// Whether a warning about this topic is due.
    pub fn should_warn(&mut self, topic: impl Hash, now_ms: u64) -> bool {
        let key = FixedState::default().hash_one(topic);
        let is_expired = |logged_ms: &u64| logged_ms + SUPPRESS_MS <= now_ms;
        if self.0.get(&key).is_some_and(|logged_ms| !is_expired(logged_ms)) {
            return false;
        }
        if self.0.len() >= COUNT_MAX {
            self.0.retain(|_, logged_ms| !is_expired(logged_ms));
        }
        let has_room = self.0.len() < COUNT_MAX;
        if has_room {
            self.0.insert(key, now_ms);
        }
        has_room
    }
}

/// A human-readable explanation of a reason code.
#[must_use]
pub const fn cause(code: Code) -> &'static str {
    match code {
        Code::SubscriberNotExist => "not a member of the channel, or there is no such channel",
        Code::InBlacklist => "on the deny list of the receiver or channel",
        Code::NotInWhitelist => "not on the allow list of the receiver or channel",
        Code::PayloadDecodeError => "the message key is wrong or the payload cannot be decrypted",
        Code::ChannelIDError => "channel ID is empty, too long, or contains @, # or &",
        Code::SystemError => "temporary failure; retry the send",
        Code::NotSupportChannelType => "clientChannelTypes does not list the channel type",
        Code::Ban => "banned",
        Code::Disband => "the channel was disbanded",
        Code::SendBan => "user is banned from sending",
        Code::DiskFull => "insufficient disk space",
        Code::WritesPaused => "an import has paused writes",
        Code::RateLimit => "overload, or rate limit exceeded",
        Code::NotAllowSend => {
            "message exceeds the 1 MiB frame limit after encryption and base64 encoding, or \
             clientCommands, a room, a hook or the demo (32 KiB, no streams) forbids it"
        }
        Code::ChannelNotExist => {
            "no such channel: IDs that contain ____demo are reserved for the demo, whose users \
             reach only the channels that it has opened"
        }
        Code::ClientKeyIsEmpty => "the client key is missing or unusable",
        Code::Unknown
        | Code::Success
        | Code::AuthFail
        | Code::UserNotOnNode
        | Code::SenderOffline
        | Code::MsgKeyError
        | Code::ForwardSendPacketError
        | Code::ConnectKick
        | Code::QueryTokenError
        | Code::NodeMatchError
        | Code::NodeNotMatch
        | Code::NotSupportHeader => code.name(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeats_and_floods_are_suppressed() {
        let mut log = RejectionLog::default();
        assert!(log.should_warn(1, 0) && log.should_warn(2, 0));
        assert!(!log.should_warn(1, SUPPRESS_MS - 1));
        assert!(log.should_warn(1, SUPPRESS_MS));
        let logged = (10..100_000).filter(|n| log.should_warn(*n, SUPPRESS_MS)).count();
        assert_eq!(logged, COUNT_MAX - 1);
        assert!(log.should_warn(5, 2 * SUPPRESS_MS));
    }
}
