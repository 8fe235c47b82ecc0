//! Read receipts. A user has one position per channel, and counts are computed when read.

use std::collections::BTreeSet;

use super::{
    Abort, StoreResult,
    draft::Draft,
    keys::{self, Index, Part},
    limits::{RECEIPT_MEMBERS_MAX, RECEIPT_MESSAGES_MAX, RECEIPT_SCAN_MAX, WORK_MAX},
    values::User,
    view::View,
};
use crate::model::{
    change::{Change, ChangeError, ChangeKind, Page},
    channel_info::{List, kind},
    id::{Name, SYSTEM_UID, pair_of},
    message::{Message, setting},
};

/// The receipt positions of a channel's members, sorted by uid.
#[derive(Default)]
pub(super) struct Positions(Vec<(Name, u64)>);

impl Positions {
    /// The members other than the author who have read the message, or who have not.
    fn select(&self, message: &Message, has_read: bool) -> impl Iterator<Item = &Name> {
        self.0.iter().filter_map(move |(uid, position)| {
            ((*position >= message.seq) == has_read && *uid != message.from).then_some(uid)
        })
    }

    pub(super) fn count(&self, message: &Message, has_read: bool) -> u32 {
        u32::try_from(self.select(message, has_read).count()).unwrap_or(u32::MAX)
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
            let listed = self.store.list(self.channel, List::Members).take(RECEIPT_MEMBERS_MAX + 3);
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
        let positions = members.iter().map(|uid| Ok((uid.clone(), self.user(uid)?.receipt)));
        Ok(Some(Positions(positions.collect::<StoreResult<_>>()?)))
    }

    pub(super) fn receipt(&self, id: i64) -> Result<Page, Abort> {
        let message = self.store.find(self.channel, &[id])?.pop().flatten();
        let message = message.filter(|m| m.seq > self.state.floor).ok_or(ChangeError::NotFound)?;
        let positions = self.positions()?.ok_or(ChangeError::Exhausted)?;
        let readers = positions.select(&message, true).cloned().collect();
        Ok(Page::Receipt { readers, unread_count: positions.count(&message, false) })
    }
}

impl Draft<'_> {
    pub(super) fn mark_read(&mut self, change: &Change, last: &Message) -> Result<(), Abort> {
        let view = &self.view;
        view.members()?.ok_or(ChangeError::Exhausted)?;
        let user = view.user(&change.actor)?;
        if last.seq <= user.receipt {
            return Ok(());
        }
        // This search cannot continue in a later step, so it may read more than one.
        let work_end = view.work() + 8 * WORK_MAX;
        let mut passed = Vec::new();
        let after = user.receipt.max(view.state.floor);
        for message in view.messages(after, last.seq).rev().take(RECEIPT_SCAN_MAX) {
            let message = message?;
            if message.setting & setting::RECEIPT != 0 && message.from != change.actor {
                passed.push((message.seq, view.meta(&message)?));
            }
            if passed.len() == RECEIPT_MESSAGES_MAX || view.work() >= work_end {
                break;
            }
        }

        self.reserve(u64::from(passed.is_empty()));
        for (seq, mut meta) in passed.into_iter().rev() {
            self.reserve(1);
            self.publish(Index::Extras, &mut meta.extra_counter, &seq);
            self.put(Part::Meta.key(seq), &meta);
        }
        self.put(keys::user(&change.actor), &User { receipt: last.seq, ..user });
        self.report(change, ChangeKind::Receipt, last);
        Ok(())
    }
}
