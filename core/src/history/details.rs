//! The reactions, pin and read count of messages, as one user sees them.

use super::{
    StoreResult,
    feeds::Reader,
    keys::Part,
    limits::{PAGE_SIZE_FULL, RECEIPT_USERS_MAX, WORK_MAX},
    values::{Meta, User, Value as _},
};
use crate::model::{
    change::Details,
    message::{Message, setting},
};

impl Reader<'_> {
    /// The details of the first messages, and at least of one.
    pub(super) fn details_page(&self, seqs: &[u64]) -> StoreResult<Vec<Details>> {
        let (mut page, mut size) = (Vec::new(), 0);
        for seq in seqs {
            let message = if self.view.state.counter > 0 { self.message(*seq)? } else { None };
            let details = message.map(|message| self.details(&message)).transpose()?;
            size += page.push_mut(details.unwrap_or_default()).size();
            if size >= PAGE_SIZE_FULL || self.view.work() >= WORK_MAX + RECEIPT_USERS_MAX {
                break;
            }
        }
        Ok(page)
    }

    pub(super) fn details(&self, message: &Message) -> StoreResult<Details> {
        let (view, seq) = (&self.view, message.seq);
        if view.state.counter == 0 || message.is_tombstone() {
            return Ok(Details::default());
        }
        let meta: Meta = view.get(&Part::Meta.key(seq))?.unwrap_or_default();
        let reactions = view.reaction_counts(seq, &meta, self.uid)?;
        let mut read_count = 0;
        if message.setting & setting::RECEIPT != 0 {
            let readers = self.receipts()?.partition_point(|receipt| *receipt >= seq) as u64;
            read_count = readers.saturating_sub((view.user(&message.from)?.receipt >= seq).into());
        }
        Ok(Details { reactions, is_pinned: meta.is_pinned, read_count })
    }

    /// The receipt positions, descending. Former members count too: leaving is in no feed, so a
    /// device would never learn of the lower count.
    fn receipts(&self) -> StoreResult<&[u64]> {
        if let Some(receipts) = self.receipts.get() {
            return Ok(receipts);
        }
        let rows = self.view.all_users();
        let rows = rows.take(RECEIPT_USERS_MAX + 1).map(|row| Ok(User::decode(&row?.1)?.receipt));
        let mut receipts: Vec<u64> = rows.collect::<StoreResult<_>>()?;
        if receipts.len() > RECEIPT_USERS_MAX {
            receipts.clear();
        }
        receipts.sort_unstable_by(|a, b| b.cmp(a));
        Ok(self.receipts.get_or_init(|| receipts))
    }
}
