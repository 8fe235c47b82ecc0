//! Pinned messages.
//!
//! Clients store pins apart from messages, and drop one only when its feed row says so. Expiry and
//! trimming therefore unpin, and the row outlives its message.

use super::{
    Abort, StoreResult,
    draft::Draft,
    key::Key,
    keys::{self, Index, Part},
    limits::PINS_MAX,
    values::{Meta, Pins},
};
use crate::model::{
    change::{Change, ChangeError, ChangeKind},
    message::Message,
};

impl Draft<'_> {
    pub(super) fn pin(
        &mut self,
        change: &Change,
        message: &Message,
        is_pinned: bool,
    ) -> Result<(), Abort> {
        let mut meta = self.view.meta(message)?;
        if meta.is_pinned == is_pinned {
            return Ok(());
        }
        if is_pinned {
            self.make_room_for_pin()?;
        }
        self.set_pin(message.seq, &mut meta, is_pinned)?;
        self.publish(Index::Extras, &mut meta.extra_counter, &message.seq);
        self.put(Part::Meta.key(message.seq), &meta);
        self.report(change, ChangeKind::Pin, message);
        Ok(())
    }

    /// An expired message does not count against the limit, even before its timer has run.
    fn make_room_for_pin(&mut self) -> Result<(), Abort> {
        let Pins { mut seqs } = self.pins()?;
        seqs.retain(|seq| *seq > self.view.state.floor);
        if seqs.len() < PINS_MAX {
            return Ok(());
        }
        for seq in seqs {
            let meta = self.view.get::<Meta>(&Part::Meta.key(seq))?;
            if meta.is_some_and(|meta| self.view.has_reached(meta.expires_at)) {
                return Ok(self.expire_seq(seq)?);
            }
        }
        Err(ChangeError::Exhausted.into())
    }

    /// Updates the pins feed. The caller stores `meta`.
    pub(super) fn set_pin(
        &mut self,
        seq: u64,
        meta: &mut Meta,
        is_pinned: bool,
    ) -> StoreResult<()> {
        meta.is_pinned = is_pinned;
        meta.pin_updated_ms = self.view.now_ms();
        if meta.pin_counter == 0 {
            meta.pin_created_ms = meta.pin_updated_ms;
        }
        self.reserve(1);
        self.publish(Index::Pins, &mut meta.pin_counter, &seq);
        let mut pins = self.pins()?;
        pins.seqs.retain(|pinned| *pinned != seq);
        pins.seqs.extend(is_pinned.then_some(seq));
        self.set(Key::new(keys::PINS), &pins);
        Ok(())
    }

    /// Unpins the messages at or below the channel's floor.
    pub(super) fn unpin_trimmed(&mut self) -> StoreResult<()> {
        if self.view.head.pins == 0 {
            return Ok(());
        }
        let floor = self.view.state.floor;
        for seq in self.pins()?.seqs.into_iter().filter(|seq| *seq <= floor) {
            let key = Part::Meta.key(seq);
            if let Some(mut meta) = self.view.get::<Meta>(&key)? {
                self.set_pin(seq, &mut meta, false)?;
                self.put(key, &meta);
            }
        }
        Ok(())
    }

    /// Replaces the row of a swept message with what its row in the pins feed needs.
    pub(super) fn keep_removed_pin(&mut self, seq: u64, mut meta: Meta) -> StoreResult<()> {
        if meta.is_pinned {
            self.set_pin(seq, &mut meta, false)?;
        }
        let Meta { id, pin_counter, pin_created_ms, pin_updated_ms, .. } = meta;
        let rest = Meta { id, pin_counter, pin_created_ms, pin_updated_ms, ..Meta::default() };
        self.put(Part::Meta.key(seq), &rest);
        Ok(())
    }

    fn pins(&self) -> StoreResult<Pins> {
        Ok(self.view.get(&Key::new(keys::PINS))?.unwrap_or_default())
    }
}
