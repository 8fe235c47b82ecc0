//! Deleting the rows of trimmed messages, in steps.

use super::{
    StoreResult,
    draft::Draft,
    key::Key,
    keys::{self, Index, Part, UserIndex},
    limits::{PATCH_ROWS_FULL, PATCH_STREAMS_FULL, SWEEP_MESSAGES_MAX, WORK_MAX},
    values::{Meta, PastEdit, Reaction, Value},
    view::View,
};
use crate::model::message::Message;

/// How much earlier than the oldest queued webhook event a later one may be dated, because another
/// leader's clock dated it.
const WEBHOOK_MARGIN_MS: i64 = 60_000;

impl View<'_> {
    /// The timestamp from which messages are kept, because queued webhook events read their
    /// payloads from the history.
    fn spared_from(&self) -> StoreResult<Option<i64>> {
        let oldest_ms = self.store.oldest_webhook_ms()?;
        Ok(oldest_ms.map(|ms| ms.min(self.now_ms()).saturating_sub(WEBHOOK_MARGIN_MS) / 1000))
    }

    pub(super) fn can_sweep(&self) -> StoreResult<bool> {
        if self.state.swept >= self.state.floor {
            return Ok(false);
        }
        let Some(spared_from) = self.spared_from()? else { return Ok(true) };
        Ok(self.message(self.state.swept + 1)?.is_none_or(|first| first.timestamp < spared_from))
    }
}

impl Draft<'_> {
    /// Returns whether another step can make progress.
    pub(super) fn sweep(&mut self, max_age: u64) -> StoreResult<bool> {
        let view = &self.view;
        let after = view.state.swept;
        let step_end =
            view.gaps.seq_at(view.gaps.ordinal(after).saturating_add(SWEEP_MESSAGES_MAX));
        let mut through = view.state.floor.min(step_end);
        if through <= after {
            return Ok(false);
        }
        let (spared_from, work_end) = (view.spared_from()?, view.work() + WORK_MAX);
        let (mut expiring, mut streams, mut times) = (Vec::new(), Vec::new(), Vec::new());
        for message in view.messages(after, through) {
            let message = message?;
            let Message { seq, timestamp, .. } = *message;
            if spared_from.is_some_and(|from| timestamp >= from) {
                through = seq - 1;
                break;
            }
            times.push((seq, timestamp));
            streams.extend(view.stream_of(&message)?.map(|stream| (seq, stream)));
            if message.expires_at().is_some() {
                expiring.push(message);
            }
            if view.work() >= work_end || streams.len() == PATCH_STREAMS_FULL {
                through = seq;
                break;
            }
        }

        let through = self.sweep_parts(after, through)?;
        for message in expiring.iter().filter(|message| message.seq <= through) {
            self.cancel_expiry(message)?;
        }
        let streams = streams.into_iter().filter(|(seq, _)| *seq <= through);
        self.deleted_streams.extend(streams.map(|(_, stream)| stream));
        self.view.state.swept = through;
        if let Some((_, timestamp)) = times.into_iter().rfind(|(seq, _)| *seq <= through) {
            self.raise_stream_floor(timestamp, max_age)?;
        }
        self.view.can_sweep()
    }

    /// Deletes extra rows until the patch is full, and returns the seq up to which none are left.
    fn sweep_parts(&mut self, after: u64, through: u64) -> StoreResult<u64> {
        let (from, to) = (Part::Meta.key(after + 1), Part::Meta.key(through.saturating_add(1)));
        let rows = self.view.scan(from, to).take(PATCH_ROWS_FULL + 1);
        for (n, (key, value)) in rows.collect::<StoreResult<Vec<_>>>()?.into_iter().enumerate() {
            let seq = keys::number(&key, 0)?;
            if self.is_full() || n == PATCH_ROWS_FULL {
                return Ok(seq - 1);
            }
            match Part::parse(&key)? {
                Part::Meta => {
                    let meta = Meta::decode(&value)?;
                    self.unpublish(Index::Updates, meta.update_counter);
                    self.unpublish(Index::Extras, meta.extra_counter);
                    self.unpublish(Index::Reactions, meta.removal_counter);
                    if meta.pin_counter != 0 {
                        self.keep_removed_pin(seq, meta)?;
                        continue;
                    }
                }
                Part::Reaction(_) => {
                    let reaction = Reaction::decode(&value)?;
                    self.unpublish(Index::Reactions, reaction.counter);
                    self.delete(UserIndex::Reactions.key(&reaction.uid, seq));
                }
                Part::Hidden(uid) => self.delete_hidden(uid, seq, u64::decode(&value)?)?,
                Part::PastEdit(request) => {
                    self.delete_timer(PastEdit::decode(&value)?.forget_at, seq, request);
                }
                Part::ReactionCounts => {}
            }
            self.delete(Key::stored(key));
        }
        Ok(through)
    }
}
