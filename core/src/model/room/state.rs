//! A room's replicated state, stored as extra rows of its channel. Numbers are big-endian.
//!
//! | Key | Value |
//! |---|---|
//! | `o` | rate u16, slow mode u16, muted u8, backlog u8, kick count u64, secret (remainder) |
//! | `o` uid | end of the bar in Unix ms i64, number of the kick u64 |

use std::collections::BTreeSet;

use bytes::{Buf as _, BufMut as _, Bytes};

use super::{BAR_COUNT_MAX, Credential, RoomSettings, RoomUpdate, TicketKey};
use crate::{
    history::{Store, StoreError, StoreResult},
    model::{
        channel_info::kind,
        id::{ChannelId, Name},
        row::{Row, RowKind, Tag},
    },
    util::map::{Map, Set},
};

const TAG: u8 = Tag::of(RowKind::RoomSettings).byte();
/// How long an ended bar is kept, so that a shard that missed its kick still removes the viewers.
const ENDED_BAR_MS: i64 = 60_000;
/// The ended bars that one command deletes. It exceeds the bars that a kick adds.
const PRUNED_COUNT_MAX: usize = 2_048;
/// The bars that a retention scan reads. Beyond them, it leaves the decision to the room's leader.
const SCANNED_COUNT_MAX: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Bar {
    until_ms: i64,
    kick: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Room {
    pub(crate) settings: RoomSettings,
    secret: Credential,
    /// The number of the latest kick.
    pub(crate) kick_count: u64,
    bars: Map<Name, Bar>,
    by_end: BTreeSet<(i64, Name)>,
}

impl Room {
    /// Reads a channel's room, if it is one.
    ///
    /// # Errors
    /// A read failed or a row is corrupt.
    pub fn load(store: &dyn Store, channel: &ChannelId) -> StoreResult<Option<Box<Self>>> {
        let mut room: Option<Box<Self>> = None;
        if channel.kind == kind::LIVE {
            for row in store.extras(channel, &[TAG], &[TAG + 1]) {
                let (key, value) = row?;
                let decoded = room.get_or_insert_default().decode_row(&key, &value);
                decoded.ok_or_else(corrupt)?;
            }
        }
        Ok(room)
    }

    /// Whether the user has a bar, which may have ended.
    pub(crate) fn has_stored_bar(
        store: &dyn Store,
        channel: &ChannelId,
        uid: &str,
    ) -> StoreResult<bool> {
        Ok(channel.kind == kind::LIVE && store.extra(channel, &key(uid))?.is_some())
    }

    /// The Unix second from which a stored bar can be deleted, or 0 if there are too many to tell.
    pub(crate) fn prune_time(store: &dyn Store, channel: &ChannelId) -> StoreResult<Option<u64>> {
        if channel.kind != kind::LIVE {
            return Ok(None);
        }
        let mut times = Vec::new();
        for row in store.extras(channel, &[TAG, 0], &[TAG + 1]) {
            if times.len() == SCANNED_COUNT_MAX {
                return Ok(Some(0));
            }
            let until_ms = row?.1.try_get_i64().map_err(|_| corrupt())?;
            times
                .push(until_ms.saturating_add(ENDED_BAR_MS).max(0).cast_unsigned().div_ceil(1_000));
        }
        Ok(times.into_iter().min())
    }

    fn decode_row(&mut self, key: &[u8], mut value: &[u8]) -> Option<()> {
        match key.get(1..)? {
            [] => {
                self.settings = RoomSettings {
                    rate: value.try_get_u16().ok()?,
                    slow_mode: value.try_get_u16().ok()?,
                    is_muted: value.try_get_u8().ok()? != 0,
                    backlog: value.try_get_u8().ok()?,
                };
                self.kick_count = value.try_get_u64().ok()?;
                self.secret = Credential(str::from_utf8(value).ok()?.to_owned());
            }
            uid => {
                let (until_ms, kick) = (value.try_get_i64().ok()?, value.try_get_u64().ok()?);
                self.set_bar(str::from_utf8(uid).ok()?.into(), Bar { until_ms, kick });
            }
        }
        Some(())
    }

    fn settings_row(&self, channel: &ChannelId) -> Row {
        let RoomSettings { rate, slow_mode, is_muted, backlog } = self.settings;
        let mut value = Vec::new();
        value.put_u16(rate);
        value.put_u16(slow_mode);
        value.put_u8(is_muted.into());
        value.put_u8(backlog);
        value.put_u64(self.kick_count);
        value.put_slice(self.secret.0.as_bytes());
        row(channel, "", Some(value))
    }

    fn set_bar(&mut self, uid: Name, bar: Bar) {
        if let Some(old) = self.bars.insert(uid.clone(), bar) {
            self.by_end.remove(&(old.until_ms, uid.clone()));
        }
        self.by_end.insert((bar.until_ms, uid));
    }

    /// The approximate size in bytes.
    pub(crate) fn size(&self) -> usize {
        size_of::<Self>() + self.secret.0.len() + 128 * self.bars.len()
    }

    /// `None` if joining needs no ticket.
    pub(crate) fn ticket_key(&self) -> Option<TicketKey> {
        TicketKey::new(&self.secret.0)
    }

    pub(crate) fn has_secret(&self) -> bool {
        !self.secret.0.is_empty()
    }

    pub(crate) fn is_barred(&self, uid: &str, now_ms: i64) -> bool {
        self.bars.get(uid).is_some_and(|bar| bar.until_ms > now_ms)
    }

    /// The number of bars in force.
    pub(crate) fn bar_count(&self, now_ms: i64) -> usize {
        self.bars.len() - self.by_end.iter().take_while(|(end_ms, _)| *end_ms <= now_ms).count()
    }

    /// Whether barring these users after the `pending` ones stays within [`BAR_COUNT_MAX`].
    pub(crate) fn can_bar<'a>(
        &self,
        uids: &'a [Name],
        pending: impl Iterator<Item = &'a Name> + Clone,
        now_ms: i64,
    ) -> bool {
        let (all, room) =
            (pending.chain(uids), BAR_COUNT_MAX.saturating_sub(self.bar_count(now_ms)));
        all.clone().count() <= room
            || all.filter(|uid| !self.is_barred(uid, now_ms)).collect::<Set<_>>().len() <= room
    }

    /// The users of the kicks that followed the given one.
    pub(crate) fn kicked_after(&self, kick: u64) -> Vec<Name> {
        let later = self.bars.iter().filter(|(_, bar)| bar.kick > kick);
        later.map(|(uid, _)| uid.clone()).collect()
    }

    pub(crate) fn update(&mut self, channel: &ChannelId, update: RoomUpdate, rows: &mut Vec<Row>) {
        let old = self.settings;
        self.settings = RoomSettings {
            rate: update.rate.unwrap_or(old.rate),
            slow_mode: update.slow_mode.unwrap_or(old.slow_mode),
            is_muted: update.is_muted.unwrap_or(old.is_muted),
            backlog: update.backlog.unwrap_or(old.backlog),
        };
        if let Some(secret) = update.secret {
            self.secret = secret;
        }
        rows.push(self.settings_row(channel));
    }

    /// Records a kick at `time_ms`, and deletes bars that ended earlier.
    pub(crate) fn kick(
        &mut self,
        channel: &ChannelId,
        uids: &[Name],
        seconds: u32,
        time_ms: i64,
        rows: &mut Vec<Row>,
    ) {
        self.prune(channel, time_ms, rows);
        self.kick_count += 1;
        let until_ms = time_ms.saturating_add(1_000 * i64::from(seconds));
        // The empty uid would have the key of the settings.
        for uid in uids.iter().filter(|uid| !uid.is_empty()) {
            self.set_bar(uid.clone(), Bar { until_ms, kick: self.kick_count });
            let value = [until_ms.to_be_bytes(), self.kick_count.to_be_bytes()].concat();
            rows.push(row(channel, uid, Some(value)));
        }
        rows.push(self.settings_row(channel));
    }

    /// Whether [`Self::prune`] would delete a bar.
    pub(crate) fn has_ended_bar(&self, time_ms: i64) -> bool {
        let kept_ms = if self.bars.len() > 2 * BAR_COUNT_MAX { 0 } else { ENDED_BAR_MS };
        self.by_end.first().is_some_and(|(end_ms, _)| end_ms.saturating_add(kept_ms) <= time_ms)
    }

    pub(crate) fn prune(&mut self, channel: &ChannelId, time_ms: i64, rows: &mut Vec<Row>) {
        for _ in 0..PRUNED_COUNT_MAX {
            let first = self.by_end.first().filter(|_| self.has_ended_bar(time_ms));
            let Some((_, uid)) = first.cloned() else { return };
            self.delete_bar(channel, uid, rows);
        }
    }

    /// Deletes some of the room's rows. Returns whether none is left.
    pub(crate) fn delete(&mut self, channel: &ChannelId, rows: &mut Vec<Row>) -> bool {
        self.prune(channel, i64::MAX, rows);
        rows.extend(self.bars.is_empty().then(|| row(channel, "", None)));
        self.bars.is_empty()
    }

    pub(crate) fn delete_bar(&mut self, channel: &ChannelId, uid: Name, rows: &mut Vec<Row>) {
        if let Some(bar) = self.bars.swap_remove(&uid) {
            rows.push(row(channel, &uid, None));
            self.by_end.remove(&(bar.until_ms, uid));
        }
    }
}

fn corrupt() -> StoreError {
    StoreError("corrupt room row".to_owned())
}

fn key(uid: &str) -> Bytes {
    [&[TAG], uid.as_bytes()].concat().into()
}

fn row(channel: &ChannelId, uid: &str, value: Option<Vec<u8>>) -> Row {
    Row::Extra { channel: channel.clone(), key: key(uid), value: value.map(Bytes::from) }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::{collection::vec, prelude::*};

    use super::*;

    fn stored(rows: Vec<Row>) -> BTreeMap<Bytes, Bytes> {
        let mut stored = BTreeMap::new();
        for row in rows {
            let Row::Extra { key, value, .. } = row else { panic!("{row:?}") };
            match value {
                Some(value) => stored.insert(key, value),
                None => stored.remove(&key),
            };
        }
        stored
    }

    #[test]
    fn encoding_is_stable() {
        let (channel, mut room, mut rows) = (ChannelId::new("r", 9), Room::default(), Vec::new());
        let secret = Some(Credential("key".to_owned()));
        let update =
            RoomUpdate { slow_mode: Some(258), backlog: Some(7), secret, ..RoomUpdate::default() };
        room.update(&channel, update, &mut rows);
        room.kick(&channel, &["ann".into()], 1, 24, &mut rows);
        let expected = [
            ("o", "\0\x14\x01\x02\0\x07\0\0\0\0\0\0\0\x01key"),
            ("oann", "\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\0\x01"),
        ];
        assert_eq!(stored(rows), expected.map(|(key, value)| (key.into(), value.into())).into());
        assert!(!format!("{room:?}").contains("key\""));
    }

    #[test]
    fn only_bars_in_force_count_against_the_limit() {
        let (channel, mut room) = (ChannelId::new("r", 9), Room::default());
        let uids: Vec<Name> = (0..BAR_COUNT_MAX).map(|n| n.to_string().into()).collect();
        room.kick(&channel, &uids, 10, 0, &mut Vec::new());
        assert!(
            room.can_bar(&["7".into()], [].iter(), 1)
                && !room.can_bar(&["new".into()], [].iter(), 1)
        );
        room.kick(&channel, &["7".into()], 0, 1, &mut Vec::new());
        assert!(room.can_bar(&["new".into(), "new".into()], [].iter(), 1));
        assert_eq!((room.bar_count(9_999), room.bar_count(10_000)), (BAR_COUNT_MAX - 1, 0));
    }

    proptest! {
        #[test]
        fn rows_rebuild_the_room(kicks in vec((vec("[a-e]?", 1..4), 0..90_u32, 0..50_000_i64), 1..20)) {
            let (channel, mut room, mut rows) = (ChannelId::new("r", 9), Room::default(), Vec::new());
            let mut time_ms = 0;
            for (uids, seconds, delay_ms) in kicks {
                time_ms += delay_ms;
                let uids: Vec<Name> = uids.into_iter().map(Name::from).collect();
                room.kick(&channel, &uids, seconds, time_ms, &mut rows);
                prop_assert!(room.bars.values().all(|bar| bar.until_ms + ENDED_BAR_MS > time_ms));
            }
            let mut loaded = Room::default();
            for (key, value) in stored(rows) {
                prop_assert!(loaded.decode_row(&key, &value).is_some());
            }
            prop_assert_eq!(loaded, room);
        }
    }
}
