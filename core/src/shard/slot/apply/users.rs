//! Applies changes to users' devices and conversations.

use super::Gathered;
use crate::{
    entry::{ConversationChange, DeviceChange},
    row::Row,
    shard::store::Store,
};

/// Updates a device's command cursors.
pub(super) fn change_device(
    store: &mut Store,
    change: &DeviceChange,
    time_ms: i64,
    gathered: &mut Gathered,
) {
    let DeviceChange { uid, device_id, .. } = change;
    store.change_user(uid, |user| {
        let was_there = user.has_command_device(device_id);
        user.change_device(change, time_ms, &mut gathered.rows);
        if !was_there && user.has_command_device(device_id) {
            gathered.news.devices.push((uid.clone(), device_id.clone()));
        }
    });
}

pub(super) fn change_conversation(
    store: &mut Store,
    change: &ConversationChange,
    time_ms: i64,
    rows: &mut Vec<Row>,
) {
    store.change_user(&change.uid, |user| {
        user.change(&change.channel, change.action, time_ms, rows);
    });
}
