//! Who may read a channel (docs/operate/security.md#who-can-read-a-channel).
//!
//! `is_listed` looks the user up in one of the channel's lists. It is called only if the channel's
//! ID does not decide, and its error is passed on.

use super::{
    channel_info::{List, kind},
    id::{COMMAND_SUFFIX, ChannelId},
};

/// Whether the user is a member, a party of a person or agent channel, or the channel's visitor.
/// Flags, deny lists and conversations play no part. A command channel has no readers: ask for its
/// base.
///
/// # Errors
/// The error of `is_listed`.
pub fn may_read<E>(
    channel: &ChannelId,
    uid: &str,
    mut is_listed: impl FnMut(List) -> Result<bool, E>,
) -> Result<bool, E> {
    let id = &*channel.id;
    Ok(match channel.kind {
        _ if uid.is_empty() || id.ends_with(COMMAND_SUFFIX) => false,
        kind::PERSON => is_party(id, uid),
        kind::AGENT if is_party(id, uid) => true,
        kind::TEMP => is_listed(List::Recipients)? || is_listed(List::Members)?,
        _ => visitor(channel) == Some(uid) || is_listed(List::Members)?,
    })
}

/// Whether the API port hides the channel from the user. An empty uid stands for the backend.
///
/// # Errors
/// The error of `is_listed`.
pub fn is_outsider<E>(
    channel: &ChannelId,
    uid: &str,
    is_listed: impl FnMut(List) -> Result<bool, E>,
) -> Result<bool, E> {
    Ok(!(is_admitted_by_id(channel, uid) || may_read(channel, uid, is_listed)?))
}

/// Who is no outsider, even without read access: the backend, and each possible party of a pair's ID.
pub fn is_admitted_by_id(channel: &ChannelId, uid: &str) -> bool {
    let id = &*channel.id;
    let is_admitted = kind::is_pair(channel.kind) && may_be_party(id, uid);
    uid.is_empty() || is_admitted && !id.ends_with(COMMAND_SUFFIX)
}

/// The recipient that a channel's ID implies besides its members.
pub(crate) fn visitor(channel: &ChannelId) -> Option<&str> {
    match channel.kind {
        kind::CUSTOMER_SERVICE => channel.id.split('|').next(),
        kind::VISITORS => Some(&channel.id),
        _ => None,
    }
}

/// An ID with a second `@` has no parties, because it could belong to several pairs.
pub(crate) fn is_party(id: &str, uid: &str) -> bool {
    id.split_once('@').is_some_and(|(a, b)| !b.contains('@') && (a == uid || b == uid))
}

/// The ID is not split, because the sender of a backend's message may contain `@`.
fn may_be_party(id: &str, uid: &str) -> bool {
    id.strip_prefix(uid).is_some_and(|rest| rest.starts_with('@'))
        || id.strip_suffix(uid).is_some_and(|rest| rest.ends_with('@'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_uid_reads_nothing() {
        for (id, channel_kind) in [("@bob", kind::PERSON), ("|shop", kind::CUSTOMER_SERVICE)] {
            let channel = ChannelId::new(id, channel_kind);
            assert_eq!(may_read(&channel, "", |_| Ok::<_, ()>(false)), Ok(false), "{id}");
        }
    }

    #[test]
    fn readers_and_outsiders_by_channel_type() {
        let (member, denied, allowed) = (Some(List::Members), Some(List::Deny), Some(List::Allow));
        let (reader, bystander, outsider) = ((true, false), (false, false), (false, true));
        for (id, channel_kind, list, (reads, is_out)) in [
            ("ann@bob", kind::PERSON, None, reader),
            ("bob@ann", kind::PERSON, None, reader),
            ("bot@example.com@ann", kind::PERSON, None, bystander),
            ("ann@example.com@bob", kind::PERSON, None, bystander),
            ("ann@example.com@bob", kind::AGENT, None, bystander),
            ("anne@joann", kind::PERSON, member, outsider),
            ("bob@ann@eve", kind::PERSON, None, outsider),
            ("ann@bob____cmd", kind::PERSON, None, outsider),
            ("ann@bot", kind::AGENT, None, reader),
            ("bob@ann", kind::AGENT, None, reader),
            ("bob@bot", kind::AGENT, None, outsider),
            ("bot", kind::AGENT, member, reader),
            ("g", kind::GROUP, member, reader),
            ("g", kind::GROUP, denied, outsider),
            ("g", kind::GROUP, allowed, outsider),
            ("g", kind::GROUP, Some(List::Recipients), outsider),
            ("ann", kind::GROUP, None, outsider),
            ("ann@bob", 5, None, outsider),
            ("g____cmd", kind::GROUP, member, outsider),
            ("live", kind::LIVE, None, outsider),
            ("custom", 251, member, reader),
            ("temp", kind::TEMP, Some(List::Recipients), reader),
            ("temp", kind::TEMP, None, outsider),
            ("ann", kind::VISITORS, None, reader),
            ("bob", kind::VISITORS, member, reader),
            ("bob", kind::VISITORS, None, outsider),
            ("ann|shop", kind::CUSTOMER_SERVICE, None, reader),
            ("bob|ann", kind::CUSTOMER_SERVICE, None, outsider),
            ("news", kind::INFO, member, reader),
            ("news", kind::INFO, None, outsider),
            ("news____cmd", kind::INFO, None, outsider),
        ] {
            let channel = ChannelId::new(id, channel_kind);
            let is_listed = |wanted| Ok::<_, ()>(list == Some(wanted));
            assert_eq!(may_read(&channel, "ann", is_listed), Ok(reads), "{channel:?} {list:?}");
            assert_eq!(is_outsider(&channel, "ann", is_listed), Ok(is_out), "{channel:?} {list:?}");
        }
    }
}
