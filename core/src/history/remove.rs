//! Replacing messages with tombstones: recall, deletion for everyone and expiry.

use super::{
    Abort, StoreResult, draft::Draft, keys::Part, limits::TOMBSTONES_SIZE_MAX, values::Meta,
    view::View,
};
use crate::model::{
    change::{Change, ChangeError, ChangeKind, Revision},
    id::Name,
    message::{Message, SharedMessage, is_stream, setting},
};

impl View<'_> {
    /// Whether a recall or a deletion would give the message a new version.
    pub(super) fn would_remove(&self, message: &Message, is_recall: bool) -> bool {
        !(message.is_expired(self.time.quorum_ms)
            || message.is_deleted()
            || (message.is_tombstone() && is_recall))
    }

    /// The message's stream and its anchor. The setting does not tell: a tombstone has lost it,
    /// and another message may have the same `client_msg_no`.
    pub(super) fn stream_of(&self, message: &Message) -> StoreResult<Option<(Name, i64)>> {
        if !is_stream(&self.channel.id, setting::STREAM, &message.client_msg_no) {
            return Ok(None);
        }
        let head = self.store.stream_head(self.channel, &message.client_msg_no)?;
        let head = head.filter(|head| head.extends(message));
        Ok(head.map(|head| (message.client_msg_no.clone(), head.message_id)))
    }
}

impl Draft<'_> {
    /// Recalls the messages if there is a revoker, and otherwise deletes them.
    pub(super) fn remove_all(
        &mut self,
        change: &Change,
        messages: &[SharedMessage],
        revoker: Option<&Name>,
    ) -> Result<(), Abort> {
        let sizes = messages.iter().map(|message| message.size() - message.payload.len());
        if sizes.sum::<usize>() > TOMBSTONES_SIZE_MAX {
            return Err(ChangeError::Invalid.into());
        }
        let kind = if revoker.is_some() { ChangeKind::Revoke } else { ChangeKind::Delete };
        for message in messages {
            if self.remove(message, revoker)? {
                self.report(change, kind, message);
            }
        }
        Ok(())
    }

    /// Returns whether the message has a new version.
    pub(super) fn remove(
        &mut self,
        message: &Message,
        revoker: Option<&Name>,
    ) -> StoreResult<bool> {
        if message.is_expired(self.view.time.quorum_ms) {
            // An acknowledged removal must not depend on the clocks.
            return self.expire(message).map(|()| false);
        }
        if !self.view.would_remove(message, revoker.is_some()) {
            return Ok(false);
        }
        let mut meta = self.view.meta(message)?;
        if !message.is_tombstone() {
            self.close_stream(message)?;
            self.remove_reactions(message.seq, &mut meta)?;
            if meta.is_pinned {
                self.set_pin(message.seq, &mut meta, false)?;
            }
        }
        let tombstone = message.to_tombstone(Revision {
            version: self.next_version(message.version()),
            updated_ms: self.view.now_ms(),
            revoker: revoker.or_else(|| message.revision.as_ref()?.revoker.as_ref()).cloned(),
            is_deleted: revoker.is_none(),
        });
        self.publish_version(tombstone, Meta { is_tombstone: true, request: 0, ..meta });
        Ok(true)
    }

    /// Drops the content of a message that readers no longer see. Only a pin's feed row moves.
    pub(super) fn expire(&mut self, message: &Message) -> StoreResult<()> {
        if message.is_deleted() {
            return Ok(());
        }
        let key = Part::Meta.key(message.seq);
        if let Some(mut meta) = self.view.get::<Meta>(&key)? {
            if meta.is_pinned {
                self.set_pin(message.seq, &mut meta, false)?;
            }
            self.put(key, &Meta { is_tombstone: true, request: 0, ..meta });
        }
        self.replace(message.to_deleted());
        self.close_stream(message)
    }

    /// Like [`Self::expire`], unless the message has been swept.
    pub(super) fn expire_seq(&mut self, seq: u64) -> StoreResult<()> {
        if seq > self.view.state.swept
            && let Some(message) = self.view.message(seq)?
            && message.is_expired(self.view.time.quorum_ms)
        {
            self.expire(&message)?;
        }
        Ok(())
    }

    fn close_stream(&mut self, message: &Message) -> StoreResult<()> {
        self.closed_streams.extend(self.view.stream_of(message)?);
        Ok(())
    }
}
