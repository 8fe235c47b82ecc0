//! Alarms: faults with a start and an end time (docs/operate/manager.md#alarms).
//!
//! Each node evaluates the rules at every sample and keeps its alarms in memory, so they need
//! neither a quorum nor a disk. The overview merges the alarms of all nodes.

mod rules;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::{Mutex, MutexGuard, PoisonError},
};

use jindou_core::effect::Now;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use self::rules::{Counters, Fault};
use crate::{metrics::samples::Reading, state::ApiState};

/// The number of ended alarms that a node keeps, and that the overview lists.
const ENDED_MAX: usize = 100;

/// One occurrence of a fault. Times are Unix ms.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Alarm {
    /// A string, because a newer node may report other kinds.
    kind: String,
    critical: bool,
    /// The affected node; `None` for the whole cluster.
    node_id: Option<String>,
    start: i64,
    end: Option<i64>,
}

/// A node's alarms.
#[derive(Debug, Default)]
pub struct Alarms(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    open: BTreeMap<Fault, Open>,
    /// Oldest first.
    ended: VecDeque<Alarm>,
    counters: Counters,
}

/// A fault that has not ended.
#[derive(Debug)]
struct Open {
    start: Now,
    /// Whether it has outlasted its rule's delay.
    is_raised: bool,
    absent_since: Option<Now>,
}

impl Open {
    fn alarm(&self, fault: &Fault, end: Option<i64>) -> Option<Alarm> {
        self.is_raised.then(|| Alarm {
            kind: fault.rule.kind.to_owned(),
            critical: fault.rule.is_critical,
            node_id: fault.node.map(|node| node.0.to_string()),
            start: self.start.unix_ms,
            // The wall clock may have stepped back.
            end: end.map(|end| end.max(self.start.unix_ms)),
        })
    }
}

fn elapsed_s(since: Now, now: Now) -> u64 {
    now.mono_ms.saturating_sub(since.mono_ms) / 1000
}

impl State {
    fn raise(&mut self, faults: &[Fault], now: Now) {
        for fault in faults {
            let new = Open { start: now, is_raised: false, absent_since: None };
            let open = self.open.entry(*fault).or_insert(new);
            open.absent_since = None;
            open.is_raised |= elapsed_s(open.start, now) >= fault.rule.delay_s;
        }
    }

    fn end_all_except(&mut self, faults: &[Fault], now: Now) {
        self.open.retain(|fault, open| {
            if faults.contains(fault) {
                return true;
            }
            let absent_since = *open.absent_since.get_or_insert(now);
            let has_ended = elapsed_s(absent_since, now) >= fault.rule.gap_s;
            if has_ended {
                self.ended.extend(open.alarm(fault, Some(absent_since.unix_ms)));
            }
            !has_ended
        });
        self.ended.drain(..self.ended.len().saturating_sub(ENDED_MAX));
    }
}

impl Alarms {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The active and the ended alarms.
    pub(crate) fn list(&self) -> Vec<Alarm> {
        let state = self.lock();
        let active = state.open.iter().filter_map(|(fault, open)| open.alarm(fault, None));
        active.chain(state.ended.iter().cloned()).collect()
    }
}

impl ApiState {
    /// Without a reading most rules cannot be evaluated, so no alarm ends.
    pub(crate) fn evaluate_alarms(&self, reading: Option<&Reading>) {
        let (alarms, now) = (&self.settings.alarms, self.node.now());
        let before = alarms.lock().counters;
        let faults = rules::faults(self, reading, before);
        let mut state = alarms.lock();
        state.raise(&faults, now);
        if let Some(reading) = reading {
            state.end_all_except(&faults, now);
            state.counters = Counters::of(reading);
        }
    }
}

#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "ClusterAlarm")]
pub(crate) struct AlarmJson {
    #[serde(flatten)]
    alarm: Alarm,
    reported_by: BTreeSet<String>,
}

/// Joins overlapping reports of one fault. Active alarms come first, critical ones before others;
/// then the most recently ended.
pub(crate) fn merge<'a>(reports: impl Iterator<Item = (u64, &'a Alarm)>) -> Vec<AlarmJson> {
    let mut reports: Vec<_> = reports.collect();
    reports.sort_by_key(|&(_, alarm)| (&alarm.kind, &alarm.node_id, alarm.start));
    let mut merged: Vec<AlarmJson> = Vec::new();
    for (reporter, next) in reports {
        match merged.last_mut() {
            Some(AlarmJson { alarm, reported_by })
                if (&alarm.kind, &alarm.node_id) == (&next.kind, &next.node_id)
                    && alarm.end.is_none_or(|end| next.start <= end) =>
            {
                alarm.end = alarm.end.zip(next.end).map(|(a, b)| a.max(b));
                reported_by.insert(reporter.to_string());
            }
            _ => {
                let reported_by = [reporter.to_string()].into();
                merged.push(AlarmJson { alarm: next.clone(), reported_by });
            }
        }
    }
    merged.sort_by_key(|AlarmJson { alarm, .. }| {
        (alarm.end.map(Reverse), !alarm.critical, Reverse(alarm.start))
    });
    merged.truncate(merged.partition_point(|json| json.alarm.end.is_none()) + ENDED_MAX);
    merged
}

#[cfg(test)]
mod tests;
