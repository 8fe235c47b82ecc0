//! Validates the IDs in requests, so that no handler sees a real one.

use jindou_core::model::{
    demo::{self, SUFFIX},
    id::{ChannelId, Name, has_special_char},
};

use super::limits::NAME_SIZE_MAX;
use crate::{
    backend::{
        change::error::invalid,
        conversation::ChannelBody,
        ids::{is_blank, read_channel},
    },
    protocol::response::ApiError,
};

/// A demo uid, or the ID of a demo group or room.
pub(super) fn name(id: &str) -> Result<Name, ApiError> {
    let is_valid = |name: &str| {
        !is_blank(name)
            && name.len() <= NAME_SIZE_MAX
            && !has_special_char(name)
            && !name.contains(char::is_control)
    };
    if id.strip_suffix(SUFFIX).is_some_and(is_valid) {
        return Ok(id.into());
    }
    Err(invalid(format_args!(
        "a demo ID is a name of 1 to {NAME_SIZE_MAX} bytes without @, # or &, followed by {SUFFIX}"
    )))
}

/// The stored channel that a demo user names.
pub(super) fn channel(uid: &str, body: &ChannelBody) -> Result<ChannelId, ApiError> {
    let channel = read_channel(uid, &name(&body.channel_id)?, body.channel_type);
    if demo::may_reach(uid, &channel) {
        Ok(channel)
    } else {
        Err(invalid("the demo has only the channel types 1, 2 and 9"))
    }
}
