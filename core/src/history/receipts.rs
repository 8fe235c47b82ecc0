//! Read receipts. A user has one position per channel, and counts are computed when read.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Abort, StoreResult,
    draft::Draft,
    keys::{self, Index, Part},
    limits::{RECEIPT_MEMBERS_MAX, RECEIPT_MESSAGES_MAX, RECEIPT_SCAN_MAX, WORK_MAX},
    values::{Meta, Skipped, User},
    view::View,
};
use crate::model::{
    change::{Change, ChangeError, ChangeKind, Page},
    channel_info::{List, kind},
    id::{Name, SYSTEM_UID, pair_of},
    message::{Message, SharedMessage, setting},
};

/// The floors and receipt positions of a channel's members, sorted by uid.
#[derive(Default)]
pub(super) struct Positions(Vec<(Name, User)>);

impl Positions {
    /// The members other than the author who can see the message, and whether each has read it.
    fn audience(&self, message: &Message) -> impl Iterator<Item = (&Name, bool)> {
        let author = self.0.binary_search_by(|(uid, _)| uid.cmp(&message.from)).ok();
        let seq = message.seq;
        self.0.iter().enumerate().filter_map(move |(index, (uid, user))| {
            (Some(index) != author && user.floor < seq).then_some((uid, user.receipt >= seq))
        })
    }

    /// How many have read the message, and how many have not.
    pub(super) fn counts(&self, message: &Message) -> (u32, u32) {
        self.audience(message).fold((0, 0), |(read, unread), (_, has_read)| {
            (read + u32::from(has_read), unread + u32::from(!has_read))
        })
    }
}

impl View<'_> {
    /// The sorted members, including those that the channel ID names; `None` if there are too many.
    pub(super) fn members(&self) -> StoreResult<Option<&[Name]>> {
        if let Some(members) = self.members.get() {
            return Ok(members.as_deref());
        }
        let id = &self.channel.id;
        let mut uids: BTreeSet<Name> = if kind::is_pair(self.channel.kind) {
            pair_of(id).into_iter().collect()
        } else {
            // One to exceed the limit, and two that are dropped below.
            let listed =
                self.store.list(self.channel, List::Members, "").take(RECEIPT_MEMBERS_MAX + 3);
            listed.collect::<StoreResult<_>>()?
        };
        uids.extend(match self.channel.kind {
            kind::CUSTOMER_SERVICE => id.split('|').next().map(Name::from),
            kind::VISITORS => Some(id.clone()),
            _ => None,
        });
        uids.remove(SYSTEM_UID);
        uids.remove("");
        let members = (uids.len() <= RECEIPT_MEMBERS_MAX).then(|| uids.into_iter().collect());
        Ok(self.members.get_or_init(|| members).as_deref())
    }

    pub(super) fn positions(&self) -> StoreResult<Option<Positions>> {
        let Some(members) = self.members()? else { return Ok(None) };
        let positions = members.iter().map(|uid| Ok((uid.clone(), self.user(uid)?)));
        Ok(Some(Positions(positions.collect::<StoreResult<_>>()?)))
    }

    pub(super) fn receipt(&self, id: i64) -> Result<Page, Abort> {
        let message = self.store.find(self.channel, &[id])?.pop().flatten();
        let message = message.filter(|m| m.seq > self.state.floor).ok_or(ChangeError::NotFound)?;
        let positions = self.positions()?.ok_or(ChangeError::Exhausted)?;
        let readers = positions.audience(&message).filter(|(_, has_read)| *has_read);
        let readers = readers.map(|(uid, _)| uid.clone()).collect();
        Ok(Page::Receipt { readers, unread_count: positions.counts(&message).1 })
    }

    /// The newest messages in `after + 1..=through` that want the reader's receipt, and the
    /// highest seq that the search left out, if any.
    fn newest_passed(
        &self,
        reader: &Name,
        (after, through): (u64, u64),
    ) -> StoreResult<(BTreeMap<u64, Meta>, Option<u64>)> {
        // This search cannot continue in a later step, so it may read more than one.
        let (mut passed, work_end) = (BTreeMap::new(), self.work() + 8 * WORK_MAX);
        for (count, message) in self.messages(after, through).rev().enumerate() {
            let message = message?;
            if passed.len() == RECEIPT_MESSAGES_MAX
                || count == RECEIPT_SCAN_MAX
                || self.work() >= work_end
            {
                return Ok((passed, Some(message.seq)));
            }
            if wants_receipt(&message, reader) {
                passed.insert(message.seq, self.meta(&message)?);
            }
        }
        Ok((passed, None))
    }
}

fn wants_receipt(message: &Message, reader: &Name) -> bool {
    message.setting & setting::RECEIPT != 0 && message.from != *reader
}

impl Draft<'_> {
    /// Makes syncs from before the latest counter reset the chat.
    pub(super) fn mark_unpublished(&mut self) {
        let counter = self.view.state.counter;
        self.put(keys::unpublished(), &Skipped { counter, ..Skipped::default() });
    }

    /// Publishes the newest messages that the position passes, and the named ones whose feed rows
    /// are older than its passing them. A retry therefore changes nothing.
    pub(super) fn mark_read(
        &mut self,
        change: &Change,
        named: &[SharedMessage],
    ) -> Result<(), Abort> {
        let (view, uid) = (&self.view, &change.actor);
        let last = named.last().ok_or(ChangeError::NotFound)?;
        if !self.allows_receipts {
            view.members()?.ok_or(ChangeError::Exhausted)?;
        }
        let user = view.user(uid)?;
        let after = user.receipt.max(view.state.floor);
        let (mut outdated, unsearched) = view.newest_passed(uid, (after, last.seq))?;
        let stored = view.get::<Skipped>(&keys::skipped_receipts(uid))?;
        let widened = unsearched.map(|through| Skipped {
            after: stored.as_ref().map_or(after, |stored| stored.after.min(after)),
            through,
            counter: view.state.counter,
        });
        let skipped = widened.clone().or(stored).unwrap_or_default();
        for message in named.iter().filter(|message| wants_receipt(message, uid)) {
            let (seq, meta) = (message.seq, view.meta(message)?);
            let was_skipped = skipped.after < seq && seq <= skipped.through;
            // 0.3.0 skipped messages without recording it.
            if meta.extra_counter == 0 || (was_skipped && meta.extra_counter <= skipped.counter) {
                outdated.insert(seq, meta);
            }
        }
        let has_risen = last.seq > user.receipt;
        if !has_risen && outdated.is_empty() {
            return Ok(());
        }

        self.reserve(u64::from(outdated.is_empty()));
        for (seq, mut meta) in outdated {
            self.reserve(1);
            self.publish(Index::Extras, &mut meta.extra_counter, &seq);
            self.put(Part::Meta.key(seq), &meta);
        }
        if let Some(widened) = widened {
            self.put(keys::skipped_receipts(uid), &widened);
            self.mark_unpublished();
        }
        if has_risen {
            self.put(keys::user(uid), &User { receipt: last.seq, ..user });
        }
        self.report(change, ChangeKind::Receipt, last);
        Ok(())
    }
}
