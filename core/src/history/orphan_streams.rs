//! Deletes streams without a stored message, which no sweep finds: those that are older than
//! `max_age`, or than a trimmed message.
//!
//! Streams have no index by age. A channel with only a few is examined once the oldest is due. A
//! larger one is walked in steps, and rarely enough that each stream is read a constant number of
//! times for `max_age`, and once per hour for other trims.

use super::{
    StoreResult, draft::Draft, key::Key, keys, limits::PATCH_STREAMS_FULL,
    retention::stored_before, values::StreamFloor, view::View,
};
use crate::model::{id::Name, stream::StreamHead};

/// Streams examined by the first step of a walk, and by each later one.
const FIRST_STEP_STREAMS: usize = 32;
const STEP_STREAMS: usize = 1_024;
const WALKS_PER_MAX_AGE: u64 = 10;
/// Seconds between the walks that trims cause.
const TRIM_WALK_INTERVAL: u64 = 3_600;

struct Step {
    /// The streams to delete, with their anchors.
    orphans: Vec<(Name, i64)>,
    is_first: bool,
    /// The cursor, unless the walk ends.
    next: Option<Name>,
    floor: Option<StreamFloor>,
}

pub(super) fn walk_interval(max_age: u64) -> u64 {
    max_age.div_ceil(WALKS_PER_MAX_AGE)
}

impl View<'_> {
    /// The Unix time at which the last walk began, and its cursor unless it has ended.
    fn last_walk(&self) -> StoreResult<Option<(u64, Option<Name>)>> {
        let Some(time) = self.get(&Key::new(keys::STREAM_WALK_TIME))? else { return Ok(None) };
        let cursor = self.get::<String>(&Key::new(keys::STREAM_WALK_CURSOR))?;
        Ok(Some((time, cursor.map(Name::from))))
    }

    fn stream_floor(&self) -> StoreResult<Option<StreamFloor>> {
        if self.state.swept == 0 { Ok(None) } else { self.get(&Key::new(keys::STREAM_FLOOR)) }
    }

    /// The Unix time of the oldest stream if there are few. Otherwise that of the last walk, or 0
    /// if a step is due under any `max_age`.
    pub(super) fn stream_times(&self) -> StoreResult<(Option<u64>, Option<u64>)> {
        if let Some((time, cursor)) = self.last_walk()? {
            return Ok((None, Some(if cursor.is_some() { 0 } else { time })));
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

    /// The Unix time of the next step that a trim has caused, or 0 if it is due.
    pub(super) fn next_trim_walk(&self) -> StoreResult<Option<u64>> {
        if self.stream_floor()?.is_none() {
            return Ok(None);
        }
        let ended = self.last_walk()?.filter(|(_, cursor)| cursor.is_none());
        Ok(Some(ended.map_or(0, |(time, _)| time.saturating_add(TRIM_WALK_INTERVAL))))
    }

    pub(super) fn has_orphan_work(&self, max_age: u64) -> StoreResult<bool> {
        Ok(self.orphan_step(max_age)?.is_some())
    }

    /// The next step, if it is due and changes anything.
    fn orphan_step(&self, max_age: u64) -> StoreResult<Option<Step>> {
        let floor = self.stream_floor()?;
        let by_age = (max_age > 0).then(|| walk_interval(max_age));
        let by_trim = floor.as_ref().map(|_| TRIM_WALK_INTERVAL);
        let Some(interval) = by_age.into_iter().chain(by_trim).min() else { return Ok(None) };
        let walk = self.last_walk()?;
        if matches!(walk, Some((time, None)) if !self.has_reached(time.saturating_add(interval))) {
            return Ok(None);
        }
        let has_rows = walk.is_some() || floor.is_some();
        let step = self.find_orphans(max_age, floor, walk.and_then(|(_, cursor)| cursor))?;
        Ok((has_rows || step.next.is_some() || !step.orphans.is_empty()).then_some(step))
    }

    fn find_orphans(
        &self,
        max_age: u64,
        floor: Option<StreamFloor>,
        mut next: Option<Name>,
    ) -> StoreResult<Step> {
        // The first event sets `claimed_ms`. A stream without one was imported, and counts as older
        // than the messages.
        let is_due = |head: &StreamHead| match head.claimed_ms {
            ..=0 => self.state.swept > 0 && head.message_id == 0,
            ms => {
                (max_age > 0 && self.is_older(ms / 1000, max_age))
                    || floor.as_ref().is_some_and(|floor| ms / 1000 < floor.timestamp)
            }
        };
        let (is_first, mut due) = (next.is_none(), Vec::new());
        let count = if is_first { FIRST_STEP_STREAMS } else { STEP_STREAMS };
        for _ in 0..count {
            let Some((client_msg_no, head)) = self.next_stream(next.take().as_ref())? else {
                break;
            };
            if is_due(&head) {
                due.push((client_msg_no.clone(), head.message_id));
            }
            next = Some(client_msg_no);
            if due.len() == PATCH_STREAMS_FULL {
                break;
            }
        }
        Ok(Step { orphans: self.without_message(due)?, is_first, next, floor })
    }

    /// Those of the streams whose anchor is not stored.
    pub(super) fn without_message(
        &self,
        mut streams: Vec<(Name, i64)>,
    ) -> StoreResult<Vec<(Name, i64)>> {
        if !streams.is_empty() {
            let ids: Vec<i64> = streams.iter().map(|(_, anchor)| *anchor).collect();
            for message in self.store.find(self.channel, &ids)?.into_iter().flatten() {
                streams.retain(|(_, anchor)| *anchor != message.id);
            }
        }
        Ok(streams)
    }
}

impl Draft<'_> {
    /// Schedules a walk for the streams that began before a swept message, unless the next one for
    /// `max_age` will delete them. That policy trims all the time, so it would walk every hour.
    pub(super) fn raise_stream_floor(&mut self, timestamp: i64, max_age: u64) -> StoreResult<()> {
        let is_old = max_age > 0 && self.view.is_older(timestamp, max_age);
        let is_covered = is_old && self.view.last_walk()?.is_some();
        if !is_covered && self.view.next_stream(None)?.is_some() {
            // A message may be dated in the future.
            let timestamp = timestamp.min(self.view.time.quorum_ms / 1000);
            let timestamp = self.view.stream_floor()?.map_or(0, |old| old.timestamp).max(timestamp);
            self.put(Key::new(keys::STREAM_FLOOR), &StreamFloor { timestamp, is_walked: false });
        }
        Ok(())
    }

    /// Returns whether another step can make progress.
    pub(super) fn delete_orphans(&mut self, max_age: u64) -> StoreResult<bool> {
        let Some(step) = self.view.orphan_step(max_age)? else { return Ok(false) };
        // The snapshot still has the streams that this patch deletes.
        if self.is_full() || !self.deleted_streams.is_empty() {
            return Ok(true);
        }
        self.deleted_streams.extend(step.orphans);
        // A floor that rose during a walk needs another.
        if let Some(floor) = step.floor.filter(|floor| step.is_first || floor.is_walked) {
            if step.next.is_none() {
                self.delete(Key::new(keys::STREAM_FLOOR));
            } else if !floor.is_walked {
                self.put(Key::new(keys::STREAM_FLOOR), &StreamFloor { is_walked: true, ..floor });
            }
        }
        let Some(next) = step.next else {
            // A channel that fits one step needs no more walks.
            let tag = if step.is_first { keys::STREAM_WALK_TIME } else { keys::STREAM_WALK_CURSOR };
            self.delete(Key::new(tag));
            return Ok(false);
        };
        if step.is_first {
            let now = (self.view.time.quorum_ms / 1000).max(0).cast_unsigned();
            self.put(Key::new(keys::STREAM_WALK_TIME), &now);
        }
        self.put(Key::new(keys::STREAM_WALK_CURSOR), &String::from(&*next));
        Ok(true)
    }
}
