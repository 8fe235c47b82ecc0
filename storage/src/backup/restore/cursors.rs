//! Keeps read positions within their channels.
//!
//! A user's group may be restored to a slightly later moment than a channel's. A position beyond
//! the last restored message would mark new messages as read, and skip new command messages. Only
//! replayed rows can have one, because every group's cut follows all snapshots.

use std::{collections::BTreeMap, mem};

use jindou_core::model::{
    id::{ChannelId, Name},
    row::Row,
};

use super::{Result, StateWriter};
use crate::salvage::clamp_cursor;

/// Rows that are collected before the valid ones are forgotten.
const CHECK_COUNT_MIN: usize = 1 << 16;

/// The channel, the uid and, for a device's cursor, the device ID.
type Key = (ChannelId, Name, Option<Name>);

#[derive(Default)]
pub(super) struct Cursors {
    unchecked: BTreeMap<Key, Row>,
    /// Rows that were ahead at the last check.
    ahead_count: usize,
}

impl Cursors {
    pub(super) fn track(&mut self, row: &Row, writer: &mut StateWriter) -> Result<()> {
        let key = if let Row::Conversation { uid, channel, .. } = row {
            (channel.clone(), uid.clone(), None)
        } else if let Row::CommandPosition { uid, device_id, channel, .. } = row {
            (channel.clone(), uid.clone(), Some(device_id.clone()))
        } else {
            return Ok(());
        };
        self.unchecked.insert(key, row.clone());
        if self.unchecked.len() >= CHECK_COUNT_MIN.max(2 * self.ahead_count) {
            // Their messages may still follow.
            let ahead = self.take_ahead(writer)?.into_iter();
            self.unchecked = ahead.map(|(key, row, _)| (key, row)).collect();
            self.ahead_count = self.unchecked.len();
        }
        Ok(())
    }

    /// Returns the rows that are ahead, each with its channel's last seq.
    fn take_ahead(&mut self, writer: &mut StateWriter) -> Result<Vec<(Key, Row, u64)>> {
        let (mut ahead, mut channel, mut last_seq) = (Vec::new(), None, 0);
        for (key, row) in mem::take(&mut self.unchecked) {
            if channel.as_ref() != Some(&key.0) {
                (channel, last_seq) = (Some(key.0.clone()), writer.last_seq(&key.0)?);
            }
            if clamp_cursor(&mut row.clone(), |_| last_seq) {
                ahead.push((key, row, last_seq));
            }
        }
        Ok(ahead)
    }

    pub(super) fn write(mut self, writer: &mut StateWriter) -> Result<()> {
        for ((_, uid, _), mut row, last_seq) in self.take_ahead(writer)? {
            clamp_cursor(&mut row, |_| last_seq);
            writer.push(writer.layout.group_of(&uid), row)?;
        }
        Ok(())
    }
}
