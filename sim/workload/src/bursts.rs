//! Bursts into a group with many offline members, while members leave and rejoin.

use std::{cell::Cell, rc::Rc, time::Duration};

use crate::{
    BURST_GROUP, BURST_WRITERS, Channel, Phase, RETRY_DELAY, Workload, backend::Backend, nanos,
    writer::IDLE_WAIT,
};

/// How many times a member leaves and rejoins during one burst.
const CHURN_COUNT: usize = 3;

/// The schedule of the burst writers, and their progress.
#[derive(Default)]
pub struct Bursts {
    /// When the latest burst starts.
    start: Cell<u64>,
    /// Messages per writer, over all bursts so far.
    quota: Cell<usize>,
    /// Messages that were acknowledged or abandoned.
    finished: Cell<usize>,
    /// When the last of them was.
    finished_at: Cell<u64>,
}

impl Bursts {
    /// When a writer that has generated `count` messages generates the next.
    pub(crate) fn due(&self, count: usize) -> u64 {
        if count < self.quota.get() { self.start.get() } else { u64::MAX }
    }

    pub(crate) fn finish_one(&self, now: u64) {
        self.finished.update(|count| count + 1);
        self.finished_at.set(now);
    }

    pub fn unfinished(&self) -> usize {
        self.quota.get() * BURST_WRITERS.len() - self.finished.get()
    }

    pub fn finished_at(&self) -> u64 {
        self.finished_at.get()
    }
}

impl Workload {
    /// Schedules a burst of `count` messages per burst writer. Returns when it starts.
    pub async fn burst(&self, count: usize) {
        self.bursts.start.set(self.now() + nanos(IDLE_WAIT));
        self.bursts.quota.update(|quota| quota + count);
        self.sleep(IDLE_WAIT).await;
        self.trace(|| format!("burst of {count} messages per writer"));
    }
}

/// Removes and adds online and offline members during each burst.
pub(crate) async fn churn(workload: Rc<Workload>) {
    let (mut backend, group) = (Backend::new(&workload), Channel::group(BURST_GROUP));
    let uids = [&workload.plan.readers[0].uid, &workload.plan.never_online[0]];
    let mut handled = 0;
    while workload.phase() == Phase::Running {
        let start = workload.bursts.start.get();
        if start == handled {
            workload.sleep(RETRY_DELAY).await;
            continue;
        }
        handled = start;
        workload.sleep(Duration::from_nanos(start.saturating_sub(workload.now()))).await;
        for _ in 0..CHURN_COUNT {
            let uid = *backend.route.rng.pick(&uids);
            for added in [false, true] {
                workload.sleep(Duration::from_millis(backend.route.rng.between(0, 40))).await;
                backend.change(&group, uid, added).await;
            }
        }
    }
}
