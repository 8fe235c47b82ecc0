//! Applies `max_age` to streams without a stored message, which no sweep finds.
//!
//! Streams have no index by age. A channel with only a few is examined once the oldest is due. A
//! larger one is walked in steps, and rarely enough that each stream is read a constant number of
//! times.

use super::{
    StoreResult, draft::Draft, keys, limits::PATCH_STREAMS_FULL, retention::stored_before,
    view::View,
};
use crate::model::id::Name;

/// Streams examined by the first step of a walk, and by each later one.
const FIRST_STEP_STREAMS: usize = 32;
const STEP_STREAMS: usize = 1_024;
const WALKS_PER_MAX_AGE: u64 = 10;

struct Step {
    /// The streams to delete, with their anchors.
    orphans: Vec<(Name, i64)>,
    is_first: bool,
    /// The cursor, unless the walk ends.
    next: Option<Name>,
}

pub(super) fn walk_interval(max_age: u64) -> u64 {
    max_age.div_ceil(WALKS_PER_MAX_AGE)
}

impl View<'_> {
    /// The Unix time of the oldest stream if there are few. Otherwise that of the last walk, or 0
    /// if a step is due under any `max_age`.
    pub(super) fn stream_times(&self) -> StoreResult<(Option<u64>, Option<u64>)> {
        if let Some(time) = self.get::<u64>(keys::STREAM_WALK_TIME)? {
            let is_walking = self.get::<String>(keys::STREAM_WALK_CURSOR)?.is_some();
            return Ok((None, Some(if is_walking { 0 } else { time })));
        }
        let (mut oldest_ms, mut after) = (None, None);
        for _ in 0..FIRST_STEP_STREAMS {
            let Some((client_msg_no, head)) = self.next_stream(after.as_ref())? else {
                return Ok((oldest_ms.map(|ms: i64| stored_before(ms / 1000)), None));
            };
            if head.claimed_ms > 0 && oldest_ms.is_none_or(|ms| head.claimed_ms < ms) {
                oldest_ms = Some(head.claimed_ms);
            }
            after = Some(client_msg_no);
        }
        Ok((None, Some(0)))
    }

    pub(super) fn has_orphan_work(&self, max_age: u64) -> StoreResult<bool> {
        Ok(self.orphan_step(max_age)?.is_some())
    }

    /// The next step, if it is due and changes anything.
    fn orphan_step(&self, max_age: u64) -> StoreResult<Option<Step>> {
        if max_age == 0 {
            return Ok(None);
        }
        let walked_at = self.get::<u64>(keys::STREAM_WALK_TIME)?;
        let mut after = None;
        if let Some(time) = walked_at {
            after = self.get::<String>(keys::STREAM_WALK_CURSOR)?.map(Name::from);
            let due_at = time.saturating_add(walk_interval(max_age));
            if after.is_none() && !self.has_reached(due_at) {
                return Ok(None);
            }
        }
        let step = self.find_orphans(max_age, after)?;
        Ok((walked_at.is_some() || step.next.is_some() || !step.orphans.is_empty()).then_some(step))
    }

    fn find_orphans(&self, max_age: u64, mut next: Option<Name>) -> StoreResult<Step> {
        let (is_first, mut orphans) = (next.is_none(), Vec::new());
        let count = if is_first { FIRST_STEP_STREAMS } else { STEP_STREAMS };
        for _ in 0..count {
            let Some((client_msg_no, head)) = self.next_stream(next.take().as_ref())? else {
                break;
            };
            // The first event sets `claimed_ms`.
            if head.claimed_ms > 0 && self.is_older(head.claimed_ms / 1000, max_age) {
                orphans.push((client_msg_no.clone(), head.message_id));
            }
            next = Some(client_msg_no);
            if orphans.len() == PATCH_STREAMS_FULL {
                break;
            }
        }
        if !orphans.is_empty() {
            let ids: Vec<i64> = orphans.iter().map(|(_, anchor)| *anchor).collect();
            for message in self.store.find(self.channel, &ids)?.into_iter().flatten() {
                orphans.retain(|(_, anchor)| *anchor != message.id);
            }
        }
        Ok(Step { orphans, is_first, next })
    }
}

impl Draft<'_> {
    /// Returns whether another step can make progress.
    pub(super) fn delete_orphans(&mut self, max_age: u64) -> StoreResult<bool> {
        let Some(step) = self.view.orphan_step(max_age)? else { return Ok(false) };
        if self.is_full() {
            return Ok(true);
        }
        self.deleted_streams.extend(step.orphans);
        let Some(next) = step.next else {
            // A channel that fits one step needs no more walks.
            let key = if step.is_first { keys::STREAM_WALK_TIME } else { keys::STREAM_WALK_CURSOR };
            self.delete(key.into());
            return Ok(false);
        };
        if step.is_first {
            let now = (self.view.time.quorum_ms / 1000).max(0).cast_unsigned();
            self.put(keys::STREAM_WALK_TIME.into(), &now);
        }
        self.put(keys::STREAM_WALK_CURSOR.into(), &String::from(&*next));
        Ok(true)
    }
}
