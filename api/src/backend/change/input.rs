//! Validation of the fields that change routes share.

use jindou_core::{
    history::limits::IDS_MAX,
    model::{
        change::{Change, Operation},
        channel_info::kind,
        id::{ChannelId, Name},
    },
};

use super::error::{from_reply, invalid};
use crate::{
    backend::{
        ids::{check_resolved, check_size, is_blank, read_channel},
        read_access::check_reader_with,
    },
    json::{Decimal, Field, unknown_key},
    protocol::response::ApiError,
    request::ApiRequest,
    state::Messaging,
};

/// Declares a body that also has `login_uid`, `channel_id` and `channel_type`.
macro_rules! channel_body {
    ($(#[$meta:meta])* $name:ident { $($field:ident: $type:ty,)* }) => {
        $crate::json::body! {
            $(#[$meta])*
            $name { login_uid: String, channel_id: String, channel_type: u8, $($field: $type,)* }
        }

        impl $name {
            fn scope(&self, api: &Messaging) -> Result<Scope, ApiError> {
                let uid = api.acting_uid(&self.login_uid);
                Scope::new(api, uid, &self.channel_id, self.channel_type)
            }
        }
    };
}

pub(super) use channel_body;

/// The stored channel of a request, and the user that it acts for.
pub(super) struct Scope {
    pub(super) channel: ChannelId,
    /// May be empty.
    pub(super) uid: Name,
}

impl Scope {
    pub(super) fn new(api: &Messaging, uid: &str, id: &str, kind: u8) -> Result<Self, ApiError> {
        Ok(Self { channel: channel(api, uid, id, kind)?, uid: uid.into() })
    }

    /// Requires `login_uid`.
    pub(super) fn per_user(self) -> Result<Self, ApiError> {
        if is_blank(&self.uid) { Err(missing("login_uid")) } else { Ok(self) }
    }

    /// Requires that `login_uid`, if there is one, may read the channel.
    pub(super) async fn readable(self, api: &Messaging) -> Result<Self, ApiError> {
        check_reader_with(api, &self.uid, &self.channel, from_reply).await?;
        Ok(self)
    }

    pub(super) fn change(self, notify: u8, operation: Operation) -> Result<Change, ApiError> {
        let notify = flag("notify", notify)?;
        Ok(Change { channel: self.channel, actor: self.uid, notify, operation })
    }
}

pub(crate) fn parse<T: Field + Default>(req: &ApiRequest) -> Result<T, ApiError> {
    req.parse_body().map_err(invalid)
}

/// Like [`parse`], for routes on which ignoring a misspelled or misplaced field would destroy data.
pub(crate) fn parse_strict<T: Field + Default>(req: &ApiRequest) -> Result<T, ApiError> {
    check_query(req, &[])?;
    let body = parse(req)?;
    match unknown_key::<T>(&req.body) {
        Some(key) => Err(invalid(format!("unknown field {key:.64}"))),
        None => Ok(body),
    }
}

/// Rejects query parameters other than these and the login token.
pub(crate) fn check_query(req: &ApiRequest, known: &[&str]) -> Result<(), ApiError> {
    let mut keys = req.query.first_values().into_keys();
    match keys.find(|key| key != "Authorization" && !known.contains(&key.as_str())) {
        Some(key) => Err(invalid(format!("unknown query parameter {key:.64}"))),
        None => Ok(()),
    }
}

pub(crate) fn missing(name: &str) -> ApiError {
    invalid(format_args!("{name} is required"))
}

/// The stored channel that `login_uid` knows by this ID.
pub(crate) fn channel(
    api: &Messaging,
    login_uid: &str,
    channel_id: &str,
    channel_type: u8,
) -> Result<ChannelId, ApiError> {
    if is_blank(channel_id) {
        return Err(missing("channel_id"));
    }
    if channel_type == 0 {
        return Err(missing("channel_type"));
    }
    if channel_type == kind::PERSON && is_blank(login_uid) {
        return Err(missing("login_uid"));
    }
    api.settings.check_uid("login_uid", login_uid).map_err(invalid)?;
    api.settings.check_channel(channel_id, channel_type).map_err(invalid)?;
    let channel = read_channel(login_uid, channel_id, channel_type);
    check_resolved(&channel)?;
    Ok(channel)
}

/// Like [`channel`], from the query string.
pub(crate) fn query_channel(api: &Messaging, req: &ApiRequest) -> Result<ChannelId, ApiError> {
    let channel_type = req.query.text("channel_type").parse();
    let channel_type = channel_type.map_err(|_| invalid("channel_type must be 1 to 255"))?;
    channel(api, req.query.text("login_uid"), req.query.text("channel_id"), channel_type)
}

pub(crate) fn flag(name: &str, value: u8) -> Result<bool, ApiError> {
    if value > 1 { Err(invalid(format_args!("{name} must be 0 or 1"))) } else { Ok(value == 1) }
}

pub(super) fn bounded(name: &'static str, text: String, max: usize) -> Result<String, ApiError> {
    check_size(name, &text, max).map_err(invalid)?;
    Ok(text)
}

pub(super) fn positive(name: &str, Decimal(value): Decimal) -> Result<u64, ApiError> {
    if value == 0 { Err(invalid(format_args!("{name} must be above 0"))) } else { Ok(value) }
}

pub(super) fn message_id(id: Decimal) -> Result<i64, ApiError> {
    positive("message_id", id)?.try_into().map_err(|_| invalid("message_id must be below 2^63"))
}

pub(super) fn message_ids(ids: &[Decimal]) -> Result<Vec<i64>, ApiError> {
    if !(1..=IDS_MAX).contains(&ids.len()) {
        return Err(invalid(format_args!("message_ids must hold 1 to {IDS_MAX} IDs")));
    }
    ids.iter().copied().map(message_id).collect()
}
