//! Edits and their retries.
//!
//! The message itself is the record of its latest edit. An edit that is superseded within the retry
//! window, or that a hook has rewritten, gets a row of its own, which a timer deletes.

use bytes::Bytes;
use siphasher::sip::SipHasher13;

use super::{
    Abort, StoreResult,
    draft::Draft,
    keys::{Index, Part},
    limits::COPIES_SIZE_MAX,
    values::{Meta, PastEdit},
};
use crate::{
    model::{
        change::{Change, ChangeError, ChangeKind, Changed, Revision, RewrittenEdit},
        message::{Message, SharedMessage, flag, setting},
    },
    request::Denial,
};

pub(super) struct Edit<'a> {
    pub(super) payload: &'a Bytes,
    /// The payload before moderation, by which retries are matched.
    pub(super) submitted: &'a Bytes,
    pub(super) request_id: &'a str,
    pub(super) expected_version: u64,
}

impl<'a> From<&'a RewrittenEdit> for Edit<'a> {
    fn from(edit: &'a RewrittenEdit) -> Self {
        let RewrittenEdit { payload, submitted, request_id, .. } = edit;
        Self { payload, submitted, request_id, expected_version: edit.expected_version }
    }
}

/// Never 0. Digests are stored, so the function must not change.
fn digest(bytes: &[u8]) -> u64 {
    SipHasher13::new().hash(bytes).max(1)
}

fn latest_edit(message: &Message, retry_window_ms: u64) -> Option<PastEdit> {
    let &Revision { version, updated_ms, .. } = message.revision.as_deref()?;
    let forget_ms = u64::try_from(updated_ms).unwrap_or(0).saturating_add(retry_window_ms);
    let payload_digest = digest(&message.payload);
    Some(PastEdit { version, updated_ms, payload_digest, forget_at: forget_ms / 1000 + 1 })
}

fn is_editable(message: &Message) -> bool {
    message.setting & setting::STREAM == 0 && message.flags & flag::SYNC_ONCE == 0
}

impl Draft<'_> {
    /// The `copies` have the message's ID. Those of the same sender get its new payload.
    pub(super) fn edit(
        &mut self,
        change: &Change,
        message: &Message,
        copies: &[&SharedMessage],
        edit: &Edit<'_>,
        is_late: bool,
        retry_window_ms: u64,
    ) -> Result<Changed, Abort> {
        if !is_editable(message) {
            return Err(ChangeError::NotUpdatable.into());
        }
        let (seq, version) = (message.seq, self.next_version(edit.expected_version));
        let meta = self.view.meta(message)?;
        let request = digest(edit.request_id.as_bytes());
        let latest = latest_edit(message, retry_window_ms);
        let row = if latest.is_some() { self.past_edit(seq, request)? } else { None };
        if let Some(first) = row.or_else(|| latest.clone().filter(|_| meta.request == request)) {
            // The first attempt may predate a loss of history.
            let is_next =
                [version, edit.expected_version.saturating_add(1)].contains(&first.version);
            if !is_next || first.payload_digest != digest(edit.submitted) {
                return Err(ChangeError::IdempotencyConflict.into());
            }
            return Ok(Changed::Edited {
                seq,
                version: first.version,
                updated_ms: first.updated_ms,
            });
        }
        if is_late {
            return Err(Abort::Denied(Denial::WindowExpired));
        }
        if edit.expected_version != message.version() {
            return Err(ChangeError::VersionConflict.into());
        }
        let copies = copies.iter().filter(|copy| copy.from == message.from && is_editable(copy));
        let sizes =
            copies.clone().map(|copy| copy.size() - copy.payload.len() + edit.payload.len());
        if sizes.sum::<usize>() > COPIES_SIZE_MAX {
            return Err(ChangeError::Exhausted.into());
        }

        if let Some(latest) = latest.filter(|latest| !self.view.has_reached(latest.forget_at))
            && self.past_edit(seq, meta.request)?.is_none()
        {
            self.remember_edit(seq, meta.request, &latest);
        }
        let updated_ms = self.view.now_ms();
        let revise = |message: &Message, version| {
            let revision = Some(Box::new(Revision { version, updated_ms, ..Revision::default() }));
            Message { revision, payload: edit.payload.clone(), ..message.clone() }
        };
        let edited = revise(message, version);
        if edit.submitted != edit.payload
            && let Some(stored) = latest_edit(&edited, retry_window_ms)
        {
            let payload_digest = digest(edit.submitted);
            self.remember_edit(seq, request, &PastEdit { payload_digest, ..stored });
        }
        self.publish_version(edited, Meta { request, ..meta });
        self.report(change, ChangeKind::Edit, message);
        for copy in copies {
            let meta = Meta { request: 0, ..self.view.meta(copy)? };
            self.publish_version(revise(copy, self.next_version(copy.version())), meta);
            self.report(change, ChangeKind::Edit, copy);
        }
        Ok(Changed::Edited { seq, version, updated_ms })
    }

    fn past_edit(&self, seq: u64, request: u64) -> StoreResult<Option<PastEdit>> {
        self.view.get(&Part::PastEdit(request).key(seq))
    }

    fn remember_edit(&mut self, seq: u64, request: u64, edit: &PastEdit) {
        self.put(Part::PastEdit(request).key(seq), edit);
        self.start_timer(edit.forget_at, seq, request);
    }

    /// Stores a new version of a message and moves it to the end of the updates and extras feeds.
    pub(super) fn publish_version(&mut self, message: Message, mut meta: Meta) {
        self.reserve(1);
        self.publish(Index::Updates, &mut meta.update_counter, &message.seq);
        self.publish(Index::Extras, &mut meta.extra_counter, &message.seq);
        self.put(Part::Meta.key(message.seq), &meta);
        self.replace(message);
    }
}
