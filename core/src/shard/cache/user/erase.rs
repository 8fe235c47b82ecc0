//! Deletes the rows of an erased user.

use super::User;
use crate::model::{
    channel_info::kind,
    row::{Row, TimeIndexed, Timestamps},
};

impl User {
    /// Deletes the tokens, and the index entries that list the user and the devices.
    pub(crate) fn erase_devices(&mut self, rows: &mut Vec<Row>) {
        for (device_flag, device) in std::mem::take(&mut self.devices) {
            let (uid, created_ns) = (self.uid.clone(), device.times.created_ns);
            if created_ns != 0 {
                // The user's entry has the time of the first device, which may be any of them.
                let time_ms = created_ns.div_euclid(1_000_000);
                let user = Timestamps::default().touch(&[uid.as_bytes()], time_ms);
                let target = TimeIndexed::User(uid.clone());
                rows.push(Row::DeleteTimeIndex { target, created_ns: user.created_ns });
                let target = TimeIndexed::Device(uid.clone(), device_flag);
                rows.push(Row::DeleteTimeIndex { target, created_ns });
            }
            rows.push(Row::DeleteDevice { uid, device_flag });
        }
    }

    /// Deletes conversations and command cursors. Those of person and agent channels were detached
    /// earlier; any that exists again belongs to a later message.
    pub(crate) fn erase_conversations(&mut self, rows: &mut Vec<Row>) {
        for (channel, row) in self.conversations.clone() {
            self.release_devices(&channel, rows);
            if row.has_left() || !kind::is_pair(channel.kind) {
                self.remove(channel, rows);
            }
        }
        for device_id in std::mem::take(&mut self.command_devices).into_keys() {
            rows.push(Row::CommandDevice { uid: self.uid.clone(), device_id, requested_ms: None });
        }
        self.unread = None;
    }
}
