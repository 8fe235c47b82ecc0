//! Tests of the rules against an in-memory store.

#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

mod changes;
mod fixture;
mod format;
mod import;
mod maintenance;
mod model;
mod random;
mod search;
mod sync;

use self::fixture::*;
use super::{limits::*, *};
use crate::model::{
    change::*,
    id::{ChannelId, Name},
    message::{Message, TOMBSTONE_PAYLOAD, flag, setting},
};
