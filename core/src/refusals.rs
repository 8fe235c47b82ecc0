//! Rate-limited logging of rejected clients. Repeats are suppressed so that clients cannot flood
//! the log. Tokens and payloads are never logged.

use std::hash::{BuildHasher as _, Hash};

use foldhash::fast::FixedState;

use crate::{code::Code, map::Map};

/// How long a repeat is suppressed.
const PAUSE_MS: u64 = 60_000;
/// The number of rejections tracked. While none has expired, new ones are not logged.
const COUNT_MAX: usize = 1_024;
/// Names are truncated to this many characters.
const NAME_SIZE_MAX: usize = 64;

/// The time at which each rejection was last logged, keyed by its hash.
#[derive(Debug, Default)]
pub struct Refusals(Map<u64, u64>);

impl Refusals {
    /// Returns the log line for a rejection, unless it is suppressed. `client` may be untrusted
    /// input.
    pub fn tell(&mut self, what: &str, who: &str, why: &str, now_ms: u64) -> Option<String> {
        if !self.is_news((what, who, why), now_ms) {
            return None;
        }
        let who: String = who.chars().take(NAME_SIZE_MAX).collect();
        Some(format!("request rejected operation={what:?} client={who:?} reason={why:?}"))
    }

    /// Whether a warning about this topic is due.
    pub fn reminds(&mut self, about: impl Hash, now_ms: u64) -> bool {
        self.is_news(("hint", about), now_ms)
    }

    fn is_news(&mut self, refusal: impl Hash, now_ms: u64) -> bool {
        let refusal = FixedState::default().hash_one(refusal);
        let is_old = |told_ms: &u64| told_ms + PAUSE_MS <= now_ms;
        if self.0.get(&refusal).is_some_and(|told_ms| !is_old(told_ms)) {
            return false;
        }
        if self.0.len() >= COUNT_MAX {
            self.0.retain(|_, told_ms| !is_old(told_ms));
        }
        let has_room = self.0.len() < COUNT_MAX;
        if has_room {
            self.0.insert(refusal, now_ms);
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
        Code::Ban => "banned",
        Code::Disband => "the channel was disbanded",
        Code::SendBan => "user is banned from sending",
        Code::DiskFull => "insufficient disk space",
        Code::RateLimit => "rate limit exceeded",
        Code::NotAllowSend => {
            "message exceeds the 1 MiB frame limit after encryption and base64 encoding"
        }
        Code::ClientKeyIsEmpty => "the client key is missing or unusable",
        Code::Unknown
        | Code::Success
        | Code::AuthFail
        | Code::ChannelNotExist
        | Code::UserNotOnNode
        | Code::SenderOffline
        | Code::MsgKeyError
        | Code::ForwardSendPacketError
        | Code::ConnectKick
        | Code::QueryTokenError
        | Code::NodeMatchError
        | Code::NodeNotMatch
        | Code::NotSupportHeader
        | Code::NotSupportChannelType => code.name(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_is_told_once_in_a_while_and_a_flood_is_bounded() {
        let mut refusals = Refusals::default();
        assert!(refusals.is_news(1, 0) && refusals.is_news(2, 0));
        assert!(!refusals.is_news(1, PAUSE_MS - 1));
        assert!(refusals.is_news(1, PAUSE_MS));
        let told = (10..100_000).filter(|n| refusals.is_news(*n, PAUSE_MS)).count();
        assert_eq!(told, COUNT_MAX - 1);
        assert!(refusals.is_news(5, 2 * PAUSE_MS));
    }
}
