//! Finding and removing an erased user's streams that no message leads to, and their claims. An
//! erased channel loses all of its streams.

use std::collections::BTreeSet;

use super::{
    Abort, Candidates, Store, StoreResult,
    draft::Draft,
    keys,
    limits::{PATCH_STREAMS_FULL, TRACE_USERS_MAX, WORK_MAX},
    view::View,
};
use crate::model::{
    change::{ChangeError, Claim, Page},
    id::Name,
    stream::StreamKey,
};

/// The position of an erasure that has only streams left. They have no seq, so a row holds the
/// cursor.
pub(super) const IN_STREAMS: u64 = u64::MAX;
/// Stands for every sender. No user has this uid.
const EVERYONE: &str = "";
/// Claims examined per page.
const PAGE_CLAIMS_MAX: usize = 1_024;

/// A page of the users' claims. Claims are not ordered by sender, so all of the Raft group's are
/// read unless the index rules the users out.
pub(super) fn claims(
    store: &dyn Store,
    uids: &[Name],
    mut after: Option<Name>,
) -> Result<Page, Abort> {
    if !(1..=TRACE_USERS_MAX).contains(&uids.len()) {
        return Err(ChangeError::Invalid.into());
    }
    let (channel, mut claims) = (StreamKey::claim("").channel, Vec::new());
    // The claims' channel sorts first.
    if after.is_none()
        && let Some(traced) = store.candidates(Candidates::TracesOf(uids), None, 1)?
        && !traced.contains(&channel)
    {
        return Ok(Page::Claims { claims, next: None });
    }
    for _ in 0..PAGE_CLAIMS_MAX {
        let Some((client_msg_no, head)) = store.next_stream(&channel, after.take().as_ref())?
        else {
            break;
        };
        if uids.contains(&head.from) {
            claims.push(Claim { uid: head.from, client_msg_no: client_msg_no.clone() });
        }
        after = Some(client_msg_no);
        if claims.len() == PATCH_STREAMS_FULL {
            break;
        }
    }
    Ok(Page::Claims { claims, next: after })
}

impl View<'_> {
    /// Those of the users who may have a stream to erase, or all if there are too many to tell.
    pub(super) fn stream_senders(&self, uids: &[Name]) -> StoreResult<BTreeSet<Name>> {
        let (mut senders, mut after) = (BTreeSet::new(), None);
        while let Some((client_msg_no, head)) = self.next_stream(after.as_ref())? {
            if self.work() >= WORK_MAX {
                return Ok(uids.iter().cloned().collect());
            }
            if after.is_none() {
                senders.extend(uids.iter().filter(|uid| self.channel.names(uid)).cloned());
            }
            if uids.contains(&head.from) {
                senders.insert(head.from);
            }
            after = Some(client_msg_no);
        }
        Ok(senders)
    }
}

impl Draft<'_> {
    pub(super) fn erase_all_streams(&mut self, resumes: bool) -> StoreResult<Option<u64>> {
        let cursor = self.view.get::<String>(&keys::stream_cursor(EVERYONE))?;
        let next =
            self.erase_streams(EVERYONE, false, cursor.filter(|_| resumes).map(Name::from))?;
        Ok(if next.is_none() && self.erase_all_settings()? { Some(IN_STREAMS) } else { next })
    }

    /// Deletes the user's streams that were not closed with a message. If messages are kept, so are
    /// streams with an anchor; the uid's next owner could take over the others. If the channel's ID
    /// names the user, it always deletes all streams without a stored message: no floor hides those
    /// from the next owner, and no peer's history has them.
    pub(super) fn erase_streams(
        &mut self,
        uid: &str,
        keep_messages: bool,
        mut after: Option<Name>,
    ) -> StoreResult<Option<u64>> {
        let (cursor, work_end) = (keys::stream_cursor(uid), self.view.work() + WORK_MAX);
        let (is_named, mut others) = (self.view.channel.names(uid), Vec::new());
        while let Some((client_msg_no, head)) = self.view.next_stream(after.take().as_ref())? {
            let stream = (client_msg_no.clone(), head.message_id);
            if uid == EVERYONE {
                self.deleted_streams.insert(stream);
            } else if !head.is_removed() && !self.closed_streams.contains(&stream) {
                if &*head.from == uid && (!keep_messages || head.message_id == 0) {
                    self.deleted_streams.insert(stream);
                } else if is_named {
                    others.push(stream);
                }
            }
            after = Some(client_msg_no);
            let count = others.len() + self.deleted_streams.len();
            if self.is_full() || count >= PATCH_STREAMS_FULL || self.view.work() >= work_end {
                break;
            }
        }
        self.deleted_streams.extend(self.view.without_message(others)?);
        if let Some(client_msg_no) = after {
            self.put(cursor, &String::from(&*client_msg_no));
            return Ok(Some(IN_STREAMS));
        }
        if self.view.get::<String>(&cursor)?.is_some() {
            self.delete(cursor);
        }
        Ok(None)
    }
}
