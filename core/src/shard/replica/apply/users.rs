//! Applies changes to users' devices and conversations.

use super::ApplyOutput;
use crate::{
    entry::{ConversationChange, DeviceChange},
    model::row::Row,
    shard::cache::StateCache,
};

/// Updates a device's command cursors.
pub(super) fn change_device(
    cache: &mut StateCache,
    change: &DeviceChange,
    time_ms: i64,
    output: &mut ApplyOutput,
) {
    let DeviceChange { uid, device_id, .. } = change;
    cache.change_user(uid, |user| {
        let existed = user.has_command_device(device_id);
        user.change_device(change, time_ms, &mut output.rows);
        if !existed && user.has_command_device(device_id) {
            output.session_updates.devices.push((uid.clone(), device_id.clone()));
        }
    });
}

pub(super) fn change_conversation(
    cache: &mut StateCache,
    change: &ConversationChange,
    time_ms: i64,
    rows: &mut Vec<Row>,
) {
    cache.change_user(&change.uid, |user| {
        user.change(&change.channel, change.action, time_ms, rows);
    });
}
