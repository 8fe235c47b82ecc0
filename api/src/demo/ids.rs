//! The demo's fixed set of IDs. Requests can name no others, so no handler sees a real ID, and the
//! rows that outlive a user or channel cannot accumulate.

use jindou_core::model::{
    channel_info::kind,
    demo::SUFFIX,
    id::{ChannelId, Name},
};
use serde::{Deserialize, Serialize};

use super::limits::{ACCOUNTS_MAX, CHANNELS_MAX};
use crate::{
    backend::{change::error::invalid, conversation::ChannelBody, ids::read_channel},
    protocol::response::ApiError,
};

const USER: &str = "user";
const GROUP: &str = "group";
const ROOM: &str = "room";

fn id_of(prefix: &str, number: u8) -> Name {
    format!("{prefix}{number}{SUFFIX}").into()
}

fn number_of(id: &str, prefix: &str, number_max: u8) -> Result<u8, ApiError> {
    let digits = id.strip_prefix(prefix).and_then(|rest| rest.strip_suffix(SUFFIX));
    let number = digits.and_then(|digits| digits.parse().ok());
    // Parsing accepts leading zeros, which would name another channel.
    let is_valid =
        |number: &u8| (1..=number_max).contains(number) && *id_of(prefix, *number) == *id;
    number.filter(is_valid).ok_or_else(|| {
        invalid(format_args!(
            "expected an ID from {prefix}1{SUFFIX} to {prefix}{number_max}{SUFFIX}"
        ))
    })
}

/// The number of an account.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Account(pub(super) u8);

impl Account {
    pub(super) fn all() -> impl Iterator<Item = Self> {
        (1..=ACCOUNTS_MAX).map(Self)
    }

    pub(super) fn parse(uid: &str) -> Result<Self, ApiError> {
        number_of(uid, USER, ACCOUNTS_MAX).map(Self)
    }

    pub(super) fn uid(self) -> Name {
        id_of(USER, self.0)
    }
}

pub(super) fn group(number: u8) -> ChannelId {
    ChannelId::new(id_of(GROUP, number), kind::GROUP)
}

pub(super) fn room(number: u8) -> ChannelId {
    ChannelId::new(id_of(ROOM, number), kind::LIVE)
}

pub(super) fn unknown_kind() -> ApiError {
    invalid("the demo has only the channel types 1, 2 and 9")
}

/// The stored channel that a demo user names.
pub(super) fn channel(uid: &str, body: &ChannelBody) -> Result<ChannelId, ApiError> {
    let id = &body.channel_id;
    match body.channel_type {
        kind::PERSON => Account::parse(id).map(|_| read_channel(uid, id, kind::PERSON)),
        kind::GROUP => number_of(id, GROUP, CHANNELS_MAX).map(group),
        kind::LIVE => number_of(id, ROOM, CHANNELS_MAX).map(room),
        _ => Err(unknown_kind()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_account_has_exactly_one_uid() {
        assert!(Account::all().all(|account| Account::parse(&account.uid()).ok() == Some(account)));
        for name in ["user0", "user01", "user+1", "user101", "user", "group1", "ann", "user1@user2"]
        {
            assert!(Account::parse(&format!("{name}{SUFFIX}")).is_err(), "{name}");
        }
        assert!(Account::parse("user1").is_err());
    }
}
