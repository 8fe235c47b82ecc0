//! Validation of IDs in requests, and their mapping to stored channel IDs (docs/reference/http-api.md#ids).

use jindou_core::model::{
    channel_info::kind,
    id::{
        COMMAND_SUFFIX, ChannelId, Name, ONLINE_COMMAND_CHANNEL, fnv1a_64, has_special_char,
        person_channel,
    },
};

use crate::{
    protocol::{error_code::ErrorCode, response::ApiError},
    settings::ApiSettings,
};

/// Whether the ID is empty or only whitespace.
pub(crate) fn is_blank(id: &str) -> bool {
    id.trim().is_empty()
}

/// Drops blank uids, which must never reach a Raft log (docs/reference/http-api.md#channels).
pub(crate) fn without_blanks(uids: &[String]) -> Vec<Name> {
    uids.iter().filter(|uid| !is_blank(uid)).map(|uid| Name::from(uid.as_str())).collect()
}

/// The longest string in the binary protocol, in bytes. Applies to tokens and client message
/// numbers.
const TEXT_SIZE_MAX: usize = 32_767;

/// Rejects a string that does not fit in a frame.
pub(crate) fn check_text(what: &'static str, text: &str) -> Result<(), ApiError> {
    check_size(what, text, TEXT_SIZE_MAX)
}

/// Rejects an ID that contains a reserved separator, with v2's error `text`. The cause names the
/// character.
pub(crate) fn check_chars(
    what: &'static str,
    id: &str,
    text: &'static str,
) -> Result<(), ApiError> {
    let separator =
        id.chars().find(|character| has_special_char(character.encode_utf8(&mut [0; 4])));
    let Some(character) = separator else { return Ok(()) };
    Err(ApiError::WithCause {
        text,
        cause: format!("{what} contains reserved character {character:?}"),
    })
}

/// Rejects a string longer than `max` bytes.
pub(crate) fn check_size(what: &'static str, text: &str, max: usize) -> Result<(), ApiError> {
    if text.len() > max {
        return Err(ApiError::TooLong { what, max });
    }
    Ok(())
}

impl ApiSettings {
    /// Rejects an oversized uid.
    pub(crate) fn check_uid(&self, what: &'static str, uid: &str) -> Result<(), ApiError> {
        check_size(what, uid, self.uid_size_max)
    }

    /// Rejects a list that exceeds the per-request uid limit.
    pub(crate) fn check_count(&self, what: &'static str, count: usize) -> Result<(), ApiError> {
        let max = self.uids_per_request_max;
        if count > max { Err(ApiError::TooMany { what, max }) } else { Ok(()) }
    }

    /// Rejects a list that is too long or contains an oversized uid.
    pub(crate) fn check_uids(&self, what: &'static str, uids: &[String]) -> Result<(), ApiError> {
        self.check_count(what, uids.len())?;
        uids.iter().try_for_each(|uid| self.check_uid(what, uid))
    }

    /// Rejects an oversized channel ID. Requests name person channels by uid, so the uid limit
    /// applies to those.
    pub(crate) fn check_channel(&self, id: &str, channel_kind: u8) -> Result<(), ApiError> {
        let max = if channel_kind == kind::PERSON { self.uid_size_max } else { self.id_size_max };
        check_size("channel_id", id, max)
    }
}

/// The stored channel that a user reads as `id`. A person channel is named by the peer's uid, an
/// agent chat by the agent's uid or its stored ID (`user@agent`), and any other by its stored ID.
pub(crate) fn read_channel(uid: &str, id: &str, channel_kind: u8) -> ChannelId {
    let names_agent = channel_kind == kind::AGENT && !id.contains('@') && !is_blank(uid);
    if channel_kind == kind::PERSON || names_agent {
        send_channel(uid, id, channel_kind, false)
    } else {
        ChannelId::new(id, channel_kind)
    }
}

/// Rejects an omitted type. A channel of type 0 has no members, so a write to it would reach nobody.
pub(crate) fn require_type(channel_kind: u8) -> Result<(), ApiError> {
    if channel_kind != 0 {
        return Ok(());
    }
    Err(ApiError::Coded(ErrorCode::InvalidRequest, "channel_type is required".to_owned()))
}

/// Rejects an agent's uid without a user. No message or send concerns that channel.
pub(crate) fn check_resolved(channel: &ChannelId) -> Result<(), ApiError> {
    if channel.kind != kind::AGENT || channel.id.contains('@') {
        return Ok(());
    }
    let text =
        "an agent chat has one channel per direction; set channel_id to USER@AGENT or AGENT@USER";
    Err(ApiError::Coded(ErrorCode::InvalidRequest, text.to_owned()))
}

/// Also rejects a person channel that lacks a user, for a route that reads messages.
pub(crate) fn check_readable(channel: &ChannelId) -> Result<(), ApiError> {
    let has_both = |(first, second): (&str, &str)| !first.is_empty() && !second.is_empty();
    if channel.kind != kind::PERSON || channel.id.split_once('@').is_some_and(has_both) {
        return check_resolved(channel);
    }
    let text = "a person channel needs both users; name the reader, or use the stored ID";
    Err(ApiError::Coded(ErrorCode::InvalidRequest, text.to_owned()))
}

/// For routes that take stored IDs: like [`read_channel`], unless `id` is one.
pub(crate) fn stored_channel(uid: &str, id: &str, channel_kind: u8) -> ChannelId {
    match id.contains('@') || is_blank(uid) {
        true => ChannelId::new(id, channel_kind),
        false => read_channel(uid, id, channel_kind),
    }
}

/// The stored channel that a send goes to (docs/reference/http-api.md#send).
pub(crate) fn send_channel(from: &str, id: &str, channel_kind: u8, is_command: bool) -> ChannelId {
    let mut stored = match channel_kind {
        kind::PERSON => person_channel(from, id),
        kind::AGENT => format!("{from}@{id}"),
        _ => id.to_owned(),
    };
    if is_command && channel_kind != kind::TEMP && stored != ONLINE_COMMAND_CHANNEL {
        stored.push_str(COMMAND_SUFFIX);
    }
    ChannelId::new(stored, channel_kind)
}

/// The channel that stores a command message sent to a list of uids (docs/reference/http-api.md#send).
pub(crate) fn list_channel(uids: &[impl std::borrow::Borrow<str>]) -> ChannelId {
    let hash = fnv1a_64(uids.join(",").as_bytes());
    ChannelId::new(format!("{hash}{COMMAND_SUFFIX}"), kind::TEMP)
}

/// The channel ID that `uid` sees: the peer's uid for a person channel, otherwise the stored ID.
pub(crate) fn display_id<'a>(uid: &str, channel: &'a ChannelId) -> &'a str {
    let id = &channel.id;
    if channel.kind != kind::PERSON {
        return id;
    }
    let after_own = id.strip_prefix(uid).and_then(|rest| rest.strip_prefix('@'));
    let before_own = id.strip_suffix(uid).and_then(|rest| rest.strip_suffix('@'));
    after_own.or(before_own).unwrap_or(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_of_uids_have_the_documented_channel() {
        let uids = ["u1".to_owned(), "u2".to_owned()];
        assert_eq!(list_channel(&uids), ChannelId::new("17922244540036557902____cmd", 8));
    }

    #[test]
    fn sends_go_to_the_stored_channel() {
        let id = |from, id, kind, command| send_channel(from, id, kind, command).id.to_string();
        assert_eq!(id("u1", "u2", 1, false), "u2@u1");
        assert_eq!(id("u2", "u1", 1, true), "u2@u1____cmd");
        assert_eq!(id("u", "bot", 11, false), "u@bot");
        assert_eq!(id("u", "g", 2, true), "g____cmd");
        assert_eq!(id("u", "t", 8, true), "t");
        assert_eq!(id("u", "systemcmdonline", 2, true), "systemcmdonline");
        assert_eq!(id("u", "g", 0, false), "g");
    }

    #[test]
    fn person_channel_displays_peer() {
        let shown = |uid, id: &str| display_id(uid, &ChannelId::new(id, 1)).to_owned();
        assert_eq!(shown("u1", "u2@u1"), "u2");
        assert_eq!(shown("u2", "u2@u1"), "u1");
        assert_eq!(shown("u", "u@u"), "u");
        assert_eq!(shown("a@b", "a@b@c"), "c");
        assert_eq!(shown("x", "u2@u1"), "u2@u1");
        assert_eq!(display_id("u1", &ChannelId::new("u2@u1", 11)), "u2@u1");
    }

    #[test]
    fn error_names_reserved_character() {
        let error = check_chars("uid", "a#b@c", "…").map_err(|error| error.cause());
        assert_eq!(error, Err("uid contains reserved character '#'".to_owned()));
        assert!(check_chars("uid", "群 a-b/c%", "…").is_ok());
    }

    #[test]
    fn blank_uids_are_dropped() {
        let uids = ["a", "", " \t", "\u{3000}", "b "].map(str::to_owned);
        assert_eq!(without_blanks(&uids), ["a".into(), "b ".into()]);
    }
}
