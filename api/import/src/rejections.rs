//! What v2.2.5's default settings accept, but Jindou's reject (docs/migrate/import.md#clients-that-jindou-rejects).

use jindou_core::{
    model::{
        channel_info::kind,
        id::{COMMAND_SUFFIX, SYSTEM_UID},
    },
    settings::VISITOR_SUFFIX,
};

use super::model::{Channel, List, Snapshot};

/// Only counts, so that the report's size does not depend on the source's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rejections {
    /// Those with a device or a conversation, except visitors and system accounts.
    users_without_tokens: usize,
    visitors_without_tokens: usize,
    support_channels_without_members: usize,
}

impl Rejections {
    pub(super) fn of(source: &Snapshot) -> Self {
        let mut counts = Self::default();
        for (uid, user) in &source.users {
            let has_token = user.devices.values().any(|device| device.token_digest != 0);
            if has_token || &**uid == SYSTEM_UID || source.system_accounts.contains(uid) {
                continue;
            }
            match uid.ends_with(VISITOR_SUFFIX) {
                true => counts.visitors_without_tokens += 1,
                false => counts.users_without_tokens += 1,
            }
        }
        let lacks_members = |channel: &&Channel| {
            let members = source.channels.get(*channel).map(|state| state.list(List::Subscribers));
            channel.kind == kind::CUSTOMER_SERVICE
                && !channel.id.ends_with(COMMAND_SUFFIX)
                && members.is_none_or(|members| members.is_empty())
        };
        // A channel can have messages without ever being created.
        let uncreated = source.last_seqs.keys().filter(|id| !source.channels.contains_key(id));
        counts.support_channels_without_members =
            source.channels.keys().chain(uncreated).filter(lacks_members).count();
        counts
    }

    /// Omits the logins that a node with these settings accepts.
    #[must_use]
    pub fn under(mut self, token_auth_on: bool, visitors_on: bool) -> Self {
        if !token_auth_on {
            self.users_without_tokens = 0;
        }
        if !token_auth_on || visitors_on {
            self.visitors_without_tokens = 0;
        }
        self
    }

    /// Each count that is not zero, with its remedy.
    pub fn lines(&self) -> impl Iterator<Item = String> {
        [
            (
                "users without a token",
                self.users_without_tokens,
                "By default they cannot log in. POST each user's uid, token and device_flag (the SDK's) to /user/token, or set tokenAuthOn: false",
            ),
            (
                "visitors without a token",
                self.visitors_without_tokens,
                "By default they cannot log in. Set customerService.visitorsOn: true, which lets them send only to their own channels of types 3 and 10",
            ),
            (
                "customer service channels (type 3) without members",
                self.support_channels_without_members,
                "Only their visitor can send to them. Add the staff with /channel/subscriber_add",
            ),
        ]
        .into_iter()
        .filter(|(_, count, _)| *count > 0)
        .map(|(what, count, remedy)| format!("{what}: {count}. {remedy}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::Device;

    #[test]
    fn counts_only_what_the_defaults_reject() {
        let mut source = Snapshot::default();
        assert_eq!(Rejections::of(&source).lines().count(), 0);
        for (uid, token_digest) in [("ann", 7), ("revoked", 0), ("known___vstr", 7)] {
            let device = Device { token_digest, ..Device::default() };
            source.user_mut(&uid.into()).devices.insert(0, device);
        }
        for uid in ["bob", "eve___vstr", "bot", SYSTEM_UID] {
            source.user_mut(&uid.into());
        }
        source.system_accounts.insert("bot".into());
        let channel = |id: &str, kind| Channel { id: id.into(), kind };
        source
            .channel_mut(&channel("a|staffed", 3))
            .list_mut(List::Subscribers)
            .insert("ann".into());
        for id in ["a|empty", "a|silent"] {
            source.channel_mut(&channel(id, 3));
        }
        for id in ["a|staffed", "a|staffed____cmd", "a|empty", "a|uncreated"] {
            source.last_seqs.insert(channel(id, 3), 1);
        }
        source.channel_mut(&channel("group", 2));
        let expected = Rejections {
            users_without_tokens: 2,
            visitors_without_tokens: 1,
            support_channels_without_members: 3,
        };
        assert_eq!(Rejections::of(&source), expected);

        assert_eq!(expected.under(true, false), expected);
        let with_visitors = Rejections { visitors_without_tokens: 0, ..expected };
        assert_eq!(expected.under(true, true), with_visitors);
        assert_eq!(
            expected.under(false, false),
            Rejections { users_without_tokens: 0, ..with_visitors }
        );
    }
}
