//! Bursts into a group with many offline members, while members leave and rejoin.

use std::{cell::Cell, rc::Rc, time::Duration};

use super::{
    AGAIN, Phase, World,
    back_end::BackEnd,
    plan::{BURST_WRITERS, CROWD},
    session::nanos,
    writer::IDLE_WAIT,
};
use crate::{client::Channel, runtime::sleep};

/// How many times a member leaves and rejoins during one burst.
const CHURN_COUNT: usize = 3;

/// The schedule of the burst writers, and their progress.
#[derive(Default)]
pub(super) struct Bursts {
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
    pub(super) fn due(&self, count: usize) -> u64 {
        if count < self.quota.get() { self.start.get() } else { u64::MAX }
    }

    pub(super) fn finish_one(&self, now: u64) {
        self.finished.update(|count| count + 1);
        self.finished_at.set(now);
    }

    pub(super) fn unfinished(&self) -> usize {
        self.quota.get() * BURST_WRITERS.len() - self.finished.get()
    }

    pub(super) fn finished_at(&self) -> u64 {
        self.finished_at.get()
    }
}

impl World {
    /// Schedules a burst of `count` messages per burst writer. Returns when it starts.
    pub async fn burst(&self, count: usize) {
        self.bursts.start.set(self.now() + nanos(IDLE_WAIT));
        self.bursts.quota.update(|quota| quota + count);
        sleep(IDLE_WAIT).await;
        self.cluster.story.tell(|| format!("burst of {count} messages per writer"));
    }
}

/// Removes and adds online and offline members during each burst.
pub(super) async fn churn(world: Rc<World>) {
    let (mut back_end, group) = (BackEnd::new(&world), Channel::group(CROWD));
    let uids = [&world.plan.readers[0].uid, &world.plan.never_online[0]];
    let mut handled = 0;
    while world.phase() == Phase::Running {
        let start = world.bursts.start.get();
        if start == handled {
            sleep(AGAIN).await;
            continue;
        }
        handled = start;
        sleep(Duration::from_nanos(start.saturating_sub(world.now()))).await;
        for _ in 0..CHURN_COUNT {
            let uid = *back_end.route.dice.pick(&uids);
            for added in [false, true] {
                sleep(Duration::from_millis(back_end.route.dice.between(0, 40))).await;
                back_end.change(&group, uid, added).await;
            }
        }
    }
}
