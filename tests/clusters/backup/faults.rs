//! Runs the schedule under load while the object store, the nodes and their clocks fail. Every time
//! that is reported as restorable must restore exactly, and the archive must catch up by itself.
//!
//! The seed fixes the faults and their order, but not the timing of the nodes.

use std::{
    sync::{Arc, mpsc},
    thread,
    time::{Duration, Instant},
};

use jindou_backup::now_ms;
use jindou_mock_s3::{BUCKET, Faults, MockS3, Provider};
use jindou_testkit::{
    SeededRng, cluster::TestCluster, env_number, eventually, eventually_within, node::Node,
    shim::WallClock,
};

use super::{
    audit::{self, Audit, PREFIX, Times, restorable_ms, status, windows},
    load::Load,
};

const NODE_COUNT: usize = 4;
/// Longer than the archive's interval, so that every fault meets a checkpoint.
const ROUND: Duration = Duration::from_millis(2500);
/// The longest backoff of the schedule, and as much again.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);
/// New chats, which span Raft groups, then begin in every round.
const CHAT_LENGTH: usize = 25;
const SETTINGS: [(&str, &str); 6] = [
    ("WK_SHARDS", "1"),
    ("WK_CLUSTER_GROUPCOUNT", "4"),
    ("WK_CLUSTER_SLOTREPLICACOUNT", "3"),
    ("WK_BACKUP_INTERVAL", "2s"),
    ("WK_BACKUP_VERIFYINTERVAL", "10s"),
    ("WK_BACKUP_RETENTION", "15s"),
];

#[derive(Clone, Copy, Debug)]
enum StoreFault {
    Lag,
    Throttle,
    Stall,
    Full,
    Loss,
}

#[derive(Clone, Copy, Debug)]
enum NodeFault {
    Kill(Victim),
    /// The offset in seconds.
    Clock(Victim, i64),
}

#[derive(Clone, Copy, Debug)]
enum Victim {
    Coordinator,
    Other,
}

struct Run {
    rng: SeededRng,
    s3: MockS3,
    cluster: TestCluster,
    clocks: Vec<WallClock>,
    load: Arc<Load>,
    /// How long the next faults last.
    duration: Duration,
    /// A time in each round, until a listing covers it.
    fault_times: Vec<u64>,
}

fn pick<T: Clone>(rng: &mut SeededRng, items: &[T]) -> T {
    items[usize::try_from(rng.between(0, items.len() as u64)).unwrap()].clone()
}

/// Five rounds that have every fault, in random pairs.
fn plan(rng: &mut SeededRng) -> Vec<(StoreFault, NodeFault)> {
    use {NodeFault::*, StoreFault::*, Victim::*};

    let mut offset = || pick(rng, &[8, 3600, 30 * 86_400]);
    let mut node = [
        Kill(Coordinator),
        Kill(Other),
        Clock(Coordinator, offset()),
        Clock(Other, offset()),
        Clock(Coordinator, -offset()),
    ];
    let mut store = [Lag, Throttle, Stall, Full, Loss];
    node.sort_by_cached_key(|_| rng.between(0, u64::MAX));
    store.sort_by_cached_key(|_| rng.between(0, u64::MAX));
    store.into_iter().zip(node).collect()
}

fn destination() -> String {
    format!("s3://{BUCKET}/{PREFIX}")
}

impl Run {
    fn start() -> Self {
        let mut rng = SeededRng::new("backup::faults::reported_times_restore_exactly");
        let providers = [Provider::Amazon, Provider::MinIo, Provider::Alibaba, Provider::Tencent];
        let s3 = MockS3::start(pick(&mut rng, &providers), rng.seed());
        let mut cluster = TestCluster::prepare(NODE_COUNT, &SETTINGS);
        for node in cluster.iter_mut() {
            s3.settings().iter().for_each(|(name, value)| node.set(name, value));
            node.set("WK_BACKUP_DESTINATION", &destination());
        }
        let clocks = cluster.iter_mut().map(WallClock::install).collect();
        cluster.bootstrap();
        let load = Load::new(&cluster[0].api());
        Self { rng, s3, cluster, clocks, load, duration: ROUND, fault_times: Vec::new() }
    }

    /// Applies two faults at once, and audits what is reported before they end.
    fn round(
        &mut self,
        store_fault: StoreFault,
        node_fault: NodeFault,
        audits: &mpsc::Sender<Audit>,
    ) {
        let (NodeFault::Kill(victim) | NodeFault::Clock(victim, _)) = node_fault;
        let coordinator = self.cluster.index_of(&status(&self.cluster[0])["coordinator"]);
        let other = pick(&mut self.rng, &[1, 2, 3]);
        let (victim, witness) = match victim {
            Victim::Coordinator => (coordinator, (coordinator + other) % NODE_COUNT),
            Victim::Other => ((coordinator + other) % NODE_COUNT, coordinator),
        };
        let label = format!("{store_fault:?}, {node_fault:?} of node {}", self.cluster.id(victim));
        eprintln!("{label}: starting at {}", now_ms());
        let submit = |times, bucket, has_loss| {
            let audit = Audit { label: label.clone(), times, bucket, has_loss };
            assert!(audits.send(audit).is_ok(), "an audit has failed");
        };

        let mut faults = Faults::default();
        match store_fault {
            StoreFault::Lag => faults.listing_lag = 2 * self.duration,
            StoreFault::Throttle => faults.throttle = pick(&mut self.rng, &[0.3, 1.0]),
            StoreFault::Stall => (faults.stall, faults.lost_response) = (0.1, 0.1),
            StoreFault::Full => faults.capacity = Some(self.s3.stored_bytes()),
            StoreFault::Loss => {
                let times = self.reports(witness);
                self.lose_objects();
                submit(times, audit::copy(&self.s3), true);
            }
        }
        let listing_lag = faults.listing_lag;
        self.s3.set_faults(faults);
        let request_count = self.s3.requests().len();
        let fault_time =
            now_ms() + self.rng.between(0, self.duration.as_millis().try_into().unwrap());
        match node_fault {
            NodeFault::Kill(_) => self.cluster[victim].kill(),
            NodeFault::Clock(_, offset) => self.clocks[victim].set_error(offset),
        }
        thread::sleep(self.duration);
        eventually_within(CATCH_UP_TIMEOUT, "a request during the faults", || {
            (self.s3.requests().len() > request_count).then_some(())
        });

        // `backup list` would wait for the other faults to end.
        self.s3.set_faults(Faults { listing_lag, ..Faults::default() });
        if matches!(node_fault, NodeFault::Kill(_)) {
            self.cluster[victim].launch();
        }
        if matches!(store_fault, StoreFault::Loss) {
            self.await_check(witness);
        }
        self.fault_times.push(fault_time);
        submit(self.reports(witness), audit::copy(&self.s3), false);
        self.clocks[victim].set_error(0);
        self.cluster[victim].wait_ready();
        eventually("replicas in sync", || self.cluster.is_in_sync().then_some(()));
    }

    /// Removes one of the newest objects and one of any age.
    fn lose_objects(&mut self) {
        // The manual has operators keep a copy of it.
        let mut keys = self.s3.keys();
        keys.retain(|key| !key.ends_with("/repository.json"));
        let requests = self.s3.requests().into_iter().rev();
        let written = requests.filter(|request| request.method == "PUT").map(|request| request.key);
        let newest = Vec::from_iter(written.filter(|key| keys.contains(key)).take(10));
        for key in [pick(&mut self.rng, &newest), pick(&mut self.rng, &keys)] {
            eprintln!("losing {key}");
            self.s3.remove(&key);
        }
    }

    /// Waits for a check that began after this call.
    fn await_check(&self, index: usize) {
        let checked_ms = || status(&self.cluster[index])["checked_ms"].as_u64().unwrap();
        let mut previous_ms = now_ms();
        for _ in 0..2 {
            previous_ms = eventually_within(CATCH_UP_TIMEOUT, "a check of the destination", || {
                Some(checked_ms()).filter(|time_ms| *time_ms > previous_ms)
            });
        }
    }

    /// The newest time of each report, and the newly listed times of past faults.
    fn reports(&mut self, index: usize) -> Times {
        let node: &Node = &self.cluster[index];
        let (windows, mut times) = (windows(node), Times::new());
        let is_listed = |time_ms: &mut u64| windows.iter().any(|window| window.contains(time_ms));
        times.extend(self.fault_times.extract_if(.., is_listed).map(|time_ms| (time_ms, "list")));
        times.extend(windows.last().map(|window| (*window.end(), "list, as the newest")));
        times.insert(restorable_ms(node), "the status");
        times.remove(&0);
        let (now_ms, newest_ms) = (now_ms(), times.keys().last());
        assert!(
            newest_ms <= Some(&(now_ms + 1000)),
            "at {now_ms}, the future is listed: {times:?}"
        );
        times
    }

    /// Waits until the status and the listing report a time as restorable, without errors.
    fn await_progress(&self, time_ms: u64) {
        let (node, mut last) = (&self.cluster[0], String::new());
        eventually_within(CATCH_UP_TIMEOUT, "the archive to catch up", || {
            let error = status(node)["error"].as_str().unwrap().to_owned();
            if error != last {
                eprintln!("the status has the error {error:?}");
                last = error;
            }
            (last.is_empty() && restorable_ms(node) >= time_ms).then_some(())
        });
        assert!(windows(node).last().is_some_and(|window| *window.end() >= time_ms));
    }
}

#[test]
fn reported_times_restore_exactly() {
    let mut run = Run::start();
    let senders = [0, 1].map(|index| run.load.spawn(run.cluster[index].api(), index, CHAT_LENGTH));
    run.await_progress(1);
    let seconds = env_number("JINDOU_SECONDS").unwrap_or(0);
    eprintln!("JINDOU_SEED={} JINDOU_SECONDS={seconds}", run.rng.seed());
    let end = Instant::now() + Duration::from_secs(seconds);
    let (load, (audits, queue)) = (run.load.clone(), mpsc::channel::<Audit>());
    let auditor = thread::spawn(move || queue.iter().map(|audit| audit.run(&load)).sum::<usize>());
    loop {
        for (store_fault, node_fault) in plan(&mut run.rng) {
            run.round(store_fault, node_fault, &audits);
        }
        if Instant::now() >= end {
            break;
        }
        run.duration = ROUND * pick(&mut run.rng, &[1, 3, 6]);
    }
    run.s3.set_faults(Faults::default());
    let healed_ms = now_ms();
    senders.into_iter().for_each(|stop| stop());
    run.await_progress(healed_ms);

    let mut times = run.reports(0);
    run.cluster.kill_all();
    // Pruning can no longer move it.
    times.insert(*windows(&run.cluster[0])[0].start(), "list, as the oldest");
    let label = "after the faults".to_owned();
    let newest_ms = *times.keys().last().unwrap();
    let audit = Audit { label, times, bucket: audit::copy(&run.s3), has_loss: false };
    assert!(audits.send(audit).is_ok(), "an audit has failed");
    drop(audits);
    // A restore is exposed to the store's faults too.
    run.s3.set_faults(Faults { throttle: 0.05, lost_response: 0.05, ..Faults::default() });
    let settings = run.s3.settings();
    let settings = Vec::from_iter(settings.iter().map(|(name, value)| (*name, value.as_str())));
    let output = audit::restore(&run.load, &settings, &destination(), newest_ms);
    assert!(output.status.success(), "{output:?}");
    let restored = auditor.join().unwrap();
    eprintln!("restored {restored} times; the store injected {} faults", run.s3.injected());
    assert!(restored >= 5 && run.s3.injected() > 0);
}
