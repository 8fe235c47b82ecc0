//! Reports unavailable plugins, and restarts hung ones (docs/develop/plugins.md#hung-plugins).
//!
//! It measures time in directory scans, two per second, so a pause of the node kills no plugin.

use std::{collections::BTreeMap, sync::atomic::Ordering, time::Instant};

use super::Plugins;

/// A plugin is hung after 30 s. Each restart doubles that, so that a very slow one gets to respond.
const HUNG_SCANS: u32 = 60;
const DOUBLINGS_MAX: u32 = 5;
/// An hour without a symptom undoes the doublings.
const STABLE_SCANS: u32 = 7_200;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Symptom {
    Unresponsive { since: Instant },
    Disconnected { started_ms: i64 },
}

#[derive(Default)]
struct Watch {
    symptom: Option<Symptom>,
    /// Since the symptom last changed.
    scans: u32,
    doublings: u32,
}

impl Watch {
    /// Returns whether to restart the plugin.
    fn on_scan(&mut self, symptom: Option<Symptom>) -> bool {
        self.scans = if symptom == self.symptom { self.scans.saturating_add(1) } else { 0 };
        self.symptom = symptom;
        let is_hung = symptom.is_some() && self.scans >= HUNG_SCANS << self.doublings;
        if is_hung {
            (self.scans, self.doublings) = (0, DOUBLINGS_MAX.min(self.doublings + 1));
        } else if self.scans >= STABLE_SCANS {
            self.doublings = 0;
        }
        is_hung
    }
}

/// By file name.
#[derive(Default)]
pub(super) struct Watchdog(BTreeMap<String, Watch>);

impl Watchdog {
    pub(super) fn on_scan(&mut self, plugins: &Plugins) {
        let (processes, now) = (plugins.0.directory.all(), Instant::now());
        let state = plugins.state();
        let (links, mut expected) = (state.connections.clone(), state.unsupervised.clone());
        // A file may have had another ID before it was replaced.
        let mut records = Vec::from_iter(&state.registry.records);
        records.sort_by_key(|(no, _)| links.contains_key(*no));
        let ids =
            BTreeMap::from_iter(records.iter().map(|(no, it)| (it.name.clone(), (*no).clone())));
        drop(state);
        self.0.retain(|file, _| ids.contains_key(file));
        expected.extend(plugins.0.settings.required.iter().cloned());
        for (file, process) in processes {
            expected.insert(ids.get(&file).unwrap_or(&file).clone());
            // One that has never registered may be a wrapper of a plugin with another name.
            let Some(no) = ids.get(&file) else { continue };
            let started_ms = process.started_ms.load(Ordering::Relaxed);
            let symptom = match links.get(no).map(|link| link.liveness().unresponsive_since(now)) {
                _ if started_ms == 0 => None,
                Some(since) => since.map(|since| Symptom::Unresponsive { since }),
                None => Some(Symptom::Disconnected { started_ms }),
            };
            if self.0.entry(file.clone()).or_default().on_scan(symptom) {
                plugins.0.directory.kill_hung(&file);
            }
        }
        let problems = expected.iter().filter_map(|no| match links.get(no) {
            None => Some(format!("{no} is not connected")),
            Some(link) => {
                link.liveness().unresponsive_since(now).map(|_| format!("{no} is not responding"))
            }
        });
        *plugins.metrics().problems() = problems.collect();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn restarts_back_off_until_the_plugin_is_stable() {
        let mut watch = Watch::default();
        let mut seconds_to_restart =
            |symptom| (0..=STABLE_SCANS).find(|_| watch.on_scan(symptom)).map(|scans| scans / 2);
        for (started_ms, seconds) in (1..).zip([30, 60, 120, 240, 480, 960, 960]) {
            assert_eq!(
                seconds_to_restart(Some(Symptom::Disconnected { started_ms })),
                Some(seconds)
            );
        }
        assert_eq!(seconds_to_restart(None), None);
        assert_eq!(seconds_to_restart(Some(Symptom::Disconnected { started_ms: 1 })), Some(30));
    }

    #[test]
    fn overloaded_plugin_that_responds_between_scans_is_not_restarted() {
        let (mut watch, start) = (Watch::default(), Instant::now());
        for scan in 0..10_000 {
            let since = start + Duration::from_secs(scan / 50 * 25);
            assert!(!watch.on_scan(Some(Symptom::Unresponsive { since })));
        }
    }
}
