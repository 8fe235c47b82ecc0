//! The size, pace and features of the workload on real nodes.

use std::time::Duration;

use jindou_history::Limits;
use jindou_testkit::env_number;
use jindou_workload::{ReaderPlan, SimRng, Tuning, WorkloadFeature, WorkloadPlan, WriterPlan};

const WRITER_COUNT: usize = 10;
const READER_COUNT: usize = 9;
const GROUP_COUNT: usize = 30;
const CHAT_COUNT: usize = 20;
/// The groups in which two readers leave and rejoin.
const CHURN_GROUP_COUNT: usize = 3;
/// Offline members of the large group: too many for the member list to travel with each message.
const LARGE_GROUP_OFFLINE: usize = 300;

/// A connection is abandoned after this long without a response to its pings.
pub const KEEPALIVE_TIMEOUT: Duration =
    Duration::from_secs(if cfg!(debug_assertions) { 10 } else { 3 });

/// The node settings that [`features`] needs in a long run.
pub const JOB_ENVIRONMENT: [(&str, &str); 2] =
    [("WK_RETENTION_EXPIREON", "true"), ("WK_RETENTION_INTERVAL", "5s")];

/// The features of a scenario. Only a long run waits for background jobs, and only a backend on the
/// nodes' host may erase users.
pub fn features(is_long: bool, is_loopback: bool) -> Vec<WorkloadFeature> {
    use WorkloadFeature::{Blocks, Changes, Erasure, ReadMarks, ReusedMsgNo, Rooms, Streams};
    let mut features = vec![ReusedMsgNo, ReadMarks, Streams, Blocks, Rooms];
    features.extend(is_long.then_some(Changes));
    features.extend((is_long && is_loopback).then_some(Erasure));
    features
}

/// Time limits for the guarantees; longer for debug builds, which are slow on a busy machine.
pub fn limits() -> Limits {
    let limits = Limits::default();
    if !cfg!(debug_assertions) {
        return limits;
    }
    Limits {
        failover: Duration::from_secs(10),
        heal: Duration::from_secs(30),
        response: Duration::from_secs(15),
        ..limits
    }
}

/// Total sends per second: 100 in release builds and fewer in debug builds.
pub fn default_rate() -> u32 {
    let rate = env_number("JINDOU_FAULTS_RATE").map(|rate| rate as u32);
    rate.unwrap_or(if cfg!(debug_assertions) { 40 } else { 100 })
}

/// Lengthens the interval of reads and probes at a rate below both defaults, where they would dominate.
pub(super) fn paced(interval: Duration) -> Duration {
    interval.max(interval * 40 / default_rate())
}

fn tuning() -> Tuning {
    Tuning {
        limits: limits(),
        heartbeat_timeout: KEEPALIVE_TIMEOUT,
        request_timeout: Duration::from_secs(if cfg!(debug_assertions) { 17 } else { 8 }),
        sync_timeout: Duration::from_secs(3),
        read_interval: paced(Duration::from_millis(30)),
        visit_max_s: 22,
        absence_max_s: 30,
        send_window: 32,
        send_backlog: Duration::from_secs(20),
        padding_max: 216,
        rotates_nodes: true,
        has_late_requests: false,
    }
}

/// 50 channels and a large group, at `rate` sends per second in total. Their names end in `suffix`.
pub fn plan(rate: u32, features: Vec<WorkloadFeature>, seed: u64, suffix: &str) -> WorkloadPlan {
    let mut rng = SimRng::new(seed, "plan");
    let writer = |n| WriterPlan {
        uid: format!("w{n}{suffix}"),
        by_http: matches!(n, 7 | 9),
        channels: Vec::new(),
    };
    let reader =
        |n| ReaderPlan { uid: format!("r{n}{suffix}"), devices: vec![0], channels: Vec::new() };
    let mut plan = WorkloadPlan {
        writers: (0..WRITER_COUNT).map(writer).collect(),
        readers: (0..READER_COUNT).map(reader).collect(),
        visitors: vec![format!("v0{suffix}"), format!("v1{suffix}")],
        send_interval: Duration::from_secs(WRITER_COUNT as u64) / rate,
        features,
        tuning: tuning(),
        suffix: suffix.to_owned(),
        ..WorkloadPlan::default()
    };
    let mut readers = Vec::from_iter(0..READER_COUNT);
    for n in 0..GROUP_COUNT {
        // Writers are assigned evenly, regardless of the seed.
        let (id, writers) =
            (format!("g{n}{suffix}"), [0, 1, 2].map(|step| (3 * n + step) % WRITER_COUNT));
        shuffle(&mut readers, &mut rng);
        plan.add_group(&id, &writers, &readers[..4]);
        if n < CHURN_GROUP_COUNT {
            readers[..2].iter().for_each(|reader| plan.add_churn(&id, *reader));
        }
    }
    // The large group has every client, and gets half of all joins and leaves.
    let large = format!("large{suffix}");
    let offline = (0..LARGE_GROUP_OFFLINE).map(|n| format!("offline{n}"));
    plan.add_group(&large, &Vec::from_iter(0..WRITER_COUNT), &readers).extend(offline);
    readers[..2 * CHURN_GROUP_COUNT].iter().for_each(|reader| plan.add_churn(&large, *reader));
    for n in 0..CHAT_COUNT {
        plan.add_chat(n % WRITER_COUNT, (n / WRITER_COUNT * 5 + n) % READER_COUNT);
    }
    plan.writers.iter_mut().for_each(|writer| shuffle(&mut writer.channels, &mut rng));
    plan
}

fn shuffle<T>(all: &mut [T], rng: &mut SimRng) {
    for index in (1..all.len()).rev() {
        all.swap(index, rng.below(index + 1));
    }
}
