//! The order in which a partition's reader threads take reads.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

/// One is reserved for loads, and one long API or background read does not block short ones.
pub(super) const READER_COUNT: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Priority {
    /// Rows that apply, a login, a send or a change may be waiting for.
    Load,
    /// Syncs, history pages, feeds, the manager's scans, and changes that read the whole message index.
    Api,
    /// Retention, erasure and users' searches.
    Background,
}

impl Priority {
    /// How long later loads may overtake a read. Being finite, it prevents starvation.
    fn delay(self) -> Duration {
        Duration::from_millis(match self {
            Self::Load => 0,
            Self::Api => 100,
            Self::Background => 500,
        })
    }
}

/// The reads of one priority.
struct Class<T> {
    waiting: VecDeque<(Instant, T)>,
    running: usize,
}

pub(super) struct PriorityQueue<T> {
    loads: Class<T>,
    api: Class<T>,
    background: Class<T>,
}

impl<T> Default for PriorityQueue<T> {
    fn default() -> Self {
        let class = || Class { waiting: VecDeque::new(), running: 0 };
        Self { loads: class(), api: class(), background: class() }
    }
}

impl<T> PriorityQueue<T> {
    fn class(&mut self, priority: Priority) -> &mut Class<T> {
        match priority {
            Priority::Load => &mut self.loads,
            Priority::Api => &mut self.api,
            Priority::Background => &mut self.background,
        }
    }

    fn has_room(&self, priority: Priority) -> bool {
        let spares_a_reader = self.api.running + self.background.running < READER_COUNT - 1;
        match priority {
            Priority::Load => true,
            Priority::Api => spares_a_reader,
            Priority::Background => spares_a_reader && self.background.running == 0,
        }
    }

    /// Queues a read. Returns whether an idle reader could start one of its priority.
    pub(super) fn push(&mut self, priority: Priority, since: Instant, read: T) -> bool {
        self.class(priority).waiting.push_back((since, read));
        self.has_room(priority)
    }

    /// Takes the next read, which counts as running until [`Self::finish`].
    pub(super) fn start(&mut self) -> Option<(Priority, Instant, T)> {
        let heads = [
            (Priority::Load, self.loads.waiting.front()),
            (Priority::Api, self.api.waiting.front()),
            (Priority::Background, self.background.waiting.front()),
        ];
        let (priority, _) = heads
            .into_iter()
            .filter(|(priority, _)| self.has_room(*priority))
            .filter_map(|(priority, head)| Some((priority, head?.0 + priority.delay())))
            .min_by_key(|(_, due)| *due)?;
        let class = self.class(priority);
        let (since, read) = class.waiting.pop_front()?;
        class.running += 1;
        Some((priority, since, read))
    }

    pub(super) fn finish(&mut self, priority: Priority) {
        self.class(priority).running -= 1;
    }
}

#[cfg(test)]
mod tests {
    use std::iter;

    use super::{
        Priority::{Api, Background, Load},
        *,
    };

    /// Each read is its time of arrival in ms.
    fn queue(reads: &[(Priority, u64)]) -> PriorityQueue<u64> {
        let (mut queue, zero) = (PriorityQueue::default(), Instant::now());
        for &(priority, ms) in reads {
            queue.push(priority, zero + Duration::from_millis(ms), ms);
        }
        queue
    }

    fn start_all(queue: &mut PriorityQueue<u64>) -> Vec<u64> {
        iter::from_fn(|| queue.start()).map(|(_, _, read)| read).collect()
    }

    #[test]
    fn higher_priorities_overtake_for_a_limited_time() {
        let reads = [(Background, 0), (Api, 1), (Load, 2), (Load, 200), (Api, 300), (Load, 600)];
        let mut queue = queue(&reads);
        let run_one = || {
            let (priority, _, read) = queue.start()?;
            queue.finish(priority);
            Some(read)
        };
        assert_eq!(iter::from_fn(run_one).collect::<Vec<_>>(), [2, 1, 200, 300, 0, 600]);
    }

    #[test]
    fn slow_reads_leave_a_reader_for_loads() {
        let mut queue = queue(&[(Background, 0), (Background, 1), (Api, 900), (Api, 901)]);
        assert_eq!(start_all(&mut queue), [0, 900]);
        assert!(queue.push(Load, Instant::now(), 7));
        assert_eq!(start_all(&mut queue), [7]);
        queue.finish(Api);
        assert_eq!(start_all(&mut queue), [901]);
        queue.finish(Background);
        assert_eq!(start_all(&mut queue), [1]);
    }
}
