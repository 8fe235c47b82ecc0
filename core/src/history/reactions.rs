//! Reactions.
//!
//! Removing a message rewrites none of its reactions. It reserves a counter per slot and writes one
//! feed row, which readers expand.

use std::mem;

use super::{
    Abort, StoreResult,
    draft::Draft,
    keys::{Index, Part, UserIndex},
    limits::REACTIONS_MAX,
    reaction_counts::Replacement,
    values::{Meta, Reaction, ReactionRef},
};
use crate::model::{
    change::{Change, ChangeError, ChangeKind},
    message::Message,
};

impl Draft<'_> {
    pub(super) fn react(
        &mut self,
        change: &Change,
        message: &Message,
        emoji: &str,
    ) -> Result<(), Abort> {
        let (seq, uid) = (message.seq, &*change.actor);
        let mut meta = self.view.meta(message)?;
        let slot_key = UserIndex::Reactions.key(uid, seq);
        let slot = self.view.get::<u64>(&slot_key)?;
        let stored = slot.map_or(Ok(None), |slot| self.view.get(&Part::Reaction(slot).key(seq)))?;
        let mut reaction = stored.unwrap_or_else(|| Reaction {
            uid: uid.into(),
            is_deleted: true,
            ..Reaction::default()
        });
        let (old, new) = (reaction.current(), Some(emoji).filter(|emoji| !emoji.is_empty()));
        if old == new {
            return Ok(());
        }
        if reaction.is_deleted && meta.reaction_count >= REACTIONS_MAX {
            return Err(ChangeError::Exhausted.into());
        }

        self.create_counts(seq, &meta)?;
        self.update_counts(seq, &meta, Replacement { old, new })?;
        let slot = slot.unwrap_or(meta.slot_count);
        if slot == meta.slot_count {
            meta.slot_count = slot.saturating_add(1);
            self.put(slot_key, &slot);
        }
        // A removed reaction keeps its emoji, by which clients may look it up.
        if !emoji.is_empty() {
            reaction.emoji = emoji.into();
            reaction.created_ms = self.view.now_ms();
        }
        self.publish_reaction(&ReactionRef { seq, slot }, meta, reaction, emoji.is_empty());
        self.report(change, ChangeKind::Reaction, message);
        Ok(())
    }

    fn publish_reaction(
        &mut self,
        at: &ReactionRef,
        mut meta: Meta,
        mut reaction: Reaction,
        is_deleted: bool,
    ) {
        if reaction.is_deleted != is_deleted {
            reaction.is_deleted = is_deleted;
            let added = if is_deleted { -1 } else { 1 };
            meta.reaction_count = meta.reaction_count.saturating_add_signed(added);
            self.put(Part::Meta.key(at.seq), &meta);
        }
        self.reserve(1);
        self.publish(Index::Reactions, &mut reaction.counter, at);
        self.put(Part::Reaction(at.slot).key(at.seq), &reaction);
    }

    /// Removes all reactions to a message. The caller stores `meta`.
    pub(super) fn remove_reactions(&mut self, seq: u64, meta: &mut Meta) -> StoreResult<()> {
        if meta.reaction_count > 0 {
            self.delete_counts(seq)?;
            meta.reaction_count = 0;
            self.reserve(meta.slot_count);
            self.publish(
                Index::Reactions,
                &mut meta.removal_counter,
                &ReactionRef { seq, slot: 0 },
            );
        }
        Ok(())
    }

    /// Removes an erased user's reaction, including its emoji.
    pub(super) fn erase_reaction(&mut self, uid: &str, seq: u64, slot: u64) -> StoreResult<()> {
        self.delete(UserIndex::Reactions.key(uid, seq));
        let key = Part::Reaction(slot).key(seq);
        if seq > self.view.state.floor
            && let Some(meta) = self.view.get::<Meta>(&Part::Meta.key(seq))?
            && let Some(mut reaction) = self.view.get::<Reaction>(&key)?
        {
            let emoji = mem::take(&mut reaction.emoji);
            if reaction.is_deleted || meta.removal_counter != 0 {
                self.put(key, &reaction);
            } else {
                self.update_counts(seq, &meta, Replacement { old: Some(&emoji), new: None })?;
                self.publish_reaction(&ReactionRef { seq, slot }, meta, reaction, true);
            }
        }
        Ok(())
    }
}
