//! The bodies of room routes and their validation. Shards trust these ranges.

use std::{fmt::Display, ops::RangeInclusive};

use jindou_core::model::{
    channel_info::kind,
    id::{COMMAND_SUFFIX, ChannelId, has_special_char},
    room::{
        BACKLOG_MAX, BAR_SECONDS_MAX, Credential, KICK_COUNT_MAX, RATE, RoomChange, RoomCommand,
        RoomUpdate, SECRET_SIZE, SLOW_MODE_MAX,
    },
};

use crate::{
    backend::{
        change::{
            error::invalid,
            input::{flag, missing},
        },
        ids::{is_blank, without_blanks},
    },
    json::body,
    protocol::response::ApiError,
    settings::ApiSettings,
};

body! {
    /// POST /room.
    RoomBody {
        channel_id: String,
        rate: Option<i64>,
        slow_mode: Option<i64>,
        muted: Option<u8>,
        backlog: Option<i64>,
        secret: Option<Credential>,
    }
}

body! {
    /// POST /room/kick.
    KickBody { channel_id: String, uids: Vec<String>, seconds: Option<i64>, }
}

impl RoomBody {
    pub(super) fn into_command(self, settings: &ApiSettings) -> Result<RoomCommand, ApiError> {
        let Self { channel_id, rate, slow_mode, muted, backlog, secret } = self;
        let channel = room_channel(settings, &channel_id)?;
        let update = RoomUpdate {
            rate: in_range("rate", rate, RATE)?,
            slow_mode: in_range("slow_mode", slow_mode, 0..=SLOW_MODE_MAX)?,
            is_muted: muted.map(|muted| flag("muted", muted)).transpose()?,
            backlog: in_range("backlog", backlog, 0..=BACKLOG_MAX)?,
            secret: secret.map(valid_secret).transpose()?,
        };
        Ok(RoomCommand { channel, change: RoomChange::Update(update) })
    }
}

impl KickBody {
    pub(super) fn into_command(self, settings: &ApiSettings) -> Result<RoomCommand, ApiError> {
        let channel = room_channel(settings, &self.channel_id)?;
        if !(1..=KICK_COUNT_MAX).contains(&self.uids.len()) {
            return Err(invalid(format_args!("uids must hold 1 to {KICK_COUNT_MAX} users")));
        }
        for uid in &self.uids {
            if is_blank(uid) {
                return Err(invalid("uids must not contain an empty uid"));
            }
            settings.check_uid("uid", uid).map_err(invalid)?;
        }
        let seconds = in_range("seconds", self.seconds, 0..=BAR_SECONDS_MAX)?;
        let seconds = seconds.ok_or_else(|| missing("seconds"))?;
        let uids = without_blanks(&self.uids);
        Ok(RoomCommand { channel, change: RoomChange::Kick { uids, seconds } })
    }
}

/// The live channel of a room.
pub(super) fn room_channel(settings: &ApiSettings, id: &str) -> Result<ChannelId, ApiError> {
    if is_blank(id) {
        return Err(missing("channel_id"));
    }
    settings.check_channel(id, kind::LIVE).map_err(invalid)?;
    if has_special_char(id) {
        return Err(invalid("channel_id must not contain @, # or &"));
    }
    if id.ends_with(COMMAND_SUFFIX) {
        return Err(invalid(format_args!("channel_id must not end in {COMMAND_SUFFIX}")));
    }
    Ok(ChannelId::new(id, kind::LIVE))
}

/// Checks an optional field against its range.
fn in_range<T: TryFrom<i64> + PartialOrd + Display>(
    name: &str,
    value: Option<i64>,
    range: RangeInclusive<T>,
) -> Result<Option<T>, ApiError> {
    let Some(value) = value else { return Ok(None) };
    match T::try_from(value) {
        Ok(value) if range.contains(&value) => Ok(Some(value)),
        Ok(_) | Err(_) => {
            Err(invalid(format_args!("{name} must be {} to {}", range.start(), range.end())))
        }
    }
}

fn valid_secret(secret: Credential) -> Result<Credential, ApiError> {
    if secret.0.is_empty() || SECRET_SIZE.contains(&secret.0.len()) {
        return Ok(secret);
    }
    let (min, max) = SECRET_SIZE.into_inner();
    Err(invalid(format_args!("secret must be empty or {min} to {max} bytes")))
}
