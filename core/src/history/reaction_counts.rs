//! The number of reactions per emoji.
//!
//! Every member syncs a message that got a reaction, so counting its reactions for each of them
//! would cost members × reactions. The counts are therefore stored, in one row: a range of rows
//! would make readers pass the old versions that the LSM tree still holds.
//!
//! Readers count for themselves if the row is missing, as it is until a message's first reaction
//! in the format of 0.6.0, or if it was emptied because the message had too many distinct emojis.

use super::{
    StoreResult,
    draft::Draft,
    keys::{Part, UserIndex},
    limits::COUNTED_EMOJIS_MAX,
    values::{Meta, Reaction, ReactionCounts},
    view::View,
};
use crate::model::change::ReactionCount;

impl ReactionCounts {
    fn is_valid_for(&self, meta: &Meta) -> bool {
        let total = self.by_emoji.values().try_fold(0, |sum: u64, count| sum.checked_add(*count));
        total == Some(meta.reaction_count)
    }

    fn add(&mut self, emoji: &str) {
        let count = self.by_emoji.entry(emoji.into()).or_default();
        *count = count.saturating_add(1);
    }

    fn remove(&mut self, emoji: &str) {
        match self.by_emoji.get_mut(emoji) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(self.by_emoji.remove(emoji)),
        }
    }
}

impl View<'_> {
    /// A message's reactions as one user sees them, sorted by emoji.
    pub(super) fn reaction_counts(
        &self,
        seq: u64,
        meta: &Meta,
        uid: &str,
    ) -> StoreResult<Vec<ReactionCount>> {
        if meta.reaction_count == 0 {
            return Ok(Vec::new());
        }
        let counts = match self.stored_counts(seq)? {
            Some(counts) if counts.is_valid_for(meta) => counts,
            _ => self.count_reactions(seq, meta)?,
        };
        let own = match self.get(&UserIndex::Reactions.key(uid, seq))? {
            Some(slot) => self.get::<Reaction>(&Part::Reaction(slot).key(seq))?,
            None => None,
        };
        let own = own.as_ref().and_then(Reaction::current);
        let item = |(emoji, count): (String, u64)| {
            let is_own = own == Some(&emoji);
            ReactionCount { emoji, count, is_own }
        };
        Ok(counts.by_emoji.into_iter().map(item).collect())
    }

    fn stored_counts(&self, seq: u64) -> StoreResult<Option<ReactionCounts>> {
        self.get(&Part::ReactionCounts.key(seq))
    }

    fn count_reactions(&self, seq: u64, meta: &Meta) -> StoreResult<ReactionCounts> {
        let (from, to) = (Part::Reaction(0).key(seq), Part::Reaction(meta.slot_count).key(seq));
        let mut counts = ReactionCounts::default();
        for row in self.numbered::<Reaction>(from, to) {
            if let Some(emoji) = row?.1.current() {
                counts.add(emoji);
            }
        }
        Ok(counts)
    }
}

/// A change of one user's reaction.
#[derive(Clone, Copy)]
pub(super) struct Replacement<'a> {
    pub(super) old: Option<&'a str>,
    pub(super) new: Option<&'a str>,
}

impl Draft<'_> {
    /// Creates the row if it is missing and the format allows it.
    pub(super) fn create_counts(&mut self, seq: u64, meta: &Meta) -> StoreResult<()> {
        if self.creates_reaction_counts && self.view.stored_counts(seq)?.is_none() {
            let counts = self.view.count_reactions(seq, meta)?;
            self.put_counts(seq, &counts);
        }
        Ok(())
    }

    /// Updates the row if it exists. `meta` is the one before the change.
    pub(super) fn update_counts(
        &mut self,
        seq: u64,
        meta: &Meta,
        Replacement { old, new }: Replacement<'_>,
    ) -> StoreResult<()> {
        let Some(mut counts) = self.view.stored_counts(seq)? else { return Ok(()) };
        if counts.is_valid_for(meta) {
            old.into_iter().for_each(|emoji| counts.remove(emoji));
            new.into_iter().for_each(|emoji| counts.add(emoji));
        } else {
            counts.by_emoji.clear();
        }
        self.put_counts(seq, &counts);
        Ok(())
    }

    pub(super) fn delete_counts(&mut self, seq: u64) -> StoreResult<()> {
        // The previous format must not see even the key.
        if self.view.stored_counts(seq)?.is_some() {
            self.delete(Part::ReactionCounts.key(seq));
        }
        Ok(())
    }

    fn put_counts(&mut self, seq: u64, counts: &ReactionCounts) {
        let key = Part::ReactionCounts.key(seq);
        if counts.by_emoji.len() <= COUNTED_EMOJIS_MAX {
            self.put(key, counts);
        } else {
            // Without a row, every reaction would count them again.
            self.put(key, &ReactionCounts::default());
        }
    }
}
