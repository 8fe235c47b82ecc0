//! Runs one cluster for a long time with all background jobs at short intervals, and looks for
//! leaks (docs/internals/testing.md#soak).
//!
//! Each round has its own clients and history, so the cost of a round does not grow.

mod growth;
mod heap;
mod resources;

use std::{
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::{Duration, Instant},
};

use jindou_history::{ErasureState, History, Kind};
use jindou_mock_s3::{BUCKET, MockS3, Provider};
use jindou_testkit::{
    SeededRng, api::Api, client::Channel, cluster::SHARED_MACHINE, env_number, eventually,
    eventually_within, http_receiver::Receiver, node::Node, seed, shim,
};
use serde_json::json;

use self::{growth::ROUND_COUNT_MIN, resources::Monitor};
use crate::{
    cluster::Cluster,
    net::Network,
    runner::{ENVIRONMENT, run_workload},
    scenarios::named,
    workload::{JOB_ENVIRONMENT, default_rate},
};

/// Caches, windows and memtables are small enough to fill during the warm-up.
const SETTINGS: &[(&str, &str)] = &[
    // Only the machine's memory limits memtables. Each round's snapshots put more rows into them.
    ("JINDOU_SHIM_MEMINFO", "MemTotal: 65536 kB"),
    ("WK_CLUSTER_GROUPCOUNT", "8"),
    ("WK_RETENTION_PURGETIME", "2m"),
    ("WK_BACKUP_INTERVAL", "20s"),
    ("WK_BACKUP_RETENTION", "1m"),
    ("WK_BACKUP_VERIFYINTERVAL", "1m"),
    ("WK_BACKUP_FEEDSIZEMAX", "4MiB"),
    ("WK_LIMITS_CACHEMAX", "1MiB"),
    ("WK_LIMITS_DEDUPETIMEMAX", "2m"),
    ("WK_STORAGE_CACHEMAX", "4MiB"),
    ("WK_WEBHOOK_FOCUSEVENTS", "msg.offline msg.notify user.onlinestatus msg.changed"),
];
/// The first nodes, which the scenario never stops.
const STEADY_COUNT: usize = 2;
/// How long a round waits for a job that has not run.
const JOB_TIMEOUT: Duration = Duration::from_secs(120);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// A job, and a number that rises when it has run.
type Job = (&'static str, fn(&Node) -> u64);

const JOBS: [Job; 3] = [
    ("a backup", |node| node.metric("jindou_backup_last_success_timestamp_seconds")),
    ("archiving", |node| node.metric("jindou_backup_archived_timestamp_seconds")),
    ("a purge", purge_count),
];

fn purge_count(node: &Node) -> u64 {
    node.log().matches("purge completed").count() as u64
}

/// Without `JINDOU_SOAK_MINUTES`, runs one round, which cannot show growth.
#[test]
fn run_rounds() {
    let (minutes, seed) = (env_number("JINDOU_SOAK_MINUTES").unwrap_or(0), seed());
    println!(
        "run again: JINDOU_SOAK_MINUTES={minutes} JINDOU_SEED={seed} cargo test --workspace --test \
         faults soak::run -- --nocapture"
    );
    let (scenario, s3) = (named("restart_and_heal"), MockS3::start(Provider::Amazon, seed));
    let (receiver, mut addresses) = (Receiver::start(), s3.settings());
    addresses.push(("WK_BACKUP_DESTINATION", format!("s3://{BUCKET}/soak")));
    addresses.push(("WK_WEBHOOK_HTTPADDR", receiver.url()));
    let mut environment =
        [ENVIRONMENT, &SHARED_MACHINE, &JOB_ENVIRONMENT, scenario.environment, SETTINGS].concat();
    environment.extend(addresses.iter().map(|(name, value)| (*name, value.as_str())));
    let shim = shim::library("memory");
    environment.push(("LD_PRELOAD", shim.to_str().unwrap()));
    let network = Network::Loopback;
    let mut cluster = Cluster::start(&network, scenario.nodes, &environment, None, None);
    assert!(cluster[0].log().contains("this node has 64MiB of memory"), "the shim has no effect");
    let mut monitors = Vec::from_iter(cluster[..STEADY_COUNT].iter().map(Monitor::new));
    let (api, mut rng) = (cluster[0].api(), SeededRng::seeded(seed));

    let (start, mut round, mut acked) = (Instant::now(), 0, 0);
    let round_count_min = if minutes > 0 { ROUND_COUNT_MIN } else { 1 };
    while round < round_count_min || start.elapsed() < Duration::from_mins(minutes) {
        round += 1;
        let (seed, suffix) = (rng.between(0, 1 << 32), format!("-{round}"));
        thread::scope(|scope| {
            let _sampler =
                repeat(scope, SAMPLE_INTERVAL, || monitors.iter_mut().for_each(Monitor::sample));
            let _sender = repeat(scope, Duration::from_secs(10) / default_rate(), || {
                send_large(&api, &mut rng)
            });
            let progress = |node| JOBS.map(|(_, progress)| progress(node));
            let before = Vec::from_iter(cluster[..STEADY_COUNT].iter().map(progress));
            let history = run_workload(&mut cluster, scenario, seed, Duration::MAX, &suffix);
            let history = history.unwrap_or_else(|text| panic!("round {round}: {text}"));
            acked += history.acked();
            check_activities(&history, &receiver);
            trim_all(&api, &suffix);
            for (node, before) in cluster.iter().zip(before) {
                for ((job, progress), before) in JOBS.into_iter().zip(before) {
                    eventually_within(JOB_TIMEOUT, job, || (progress(node) > before).then_some(()));
                }
            }
        });
        for ((id, node), monitor) in (1..).zip(cluster.iter()).zip(&mut monitors) {
            let usage = monitor.finish_round();
            println!("round {round} at {:.0?}, node {id}: {usage}", start.elapsed());
            let files = monitor.unpurged_files(|| purge_count(node));
            assert!(
                files.is_empty(),
                "node {id} kept deleted files open after a purge: {files:#?}"
            );
        }
    }
    if minutes > 0 {
        for (id, monitor) in (1..).zip(&monitors) {
            println!("medians of the last three quarters, node {id}: {}", monitor.medians());
        }
        let growth = Vec::from_iter(monitors.iter().map(|it| Vec::from_iter(it.growth())));
        assert!(growth.iter().all(Vec::is_empty), "growth after warm-up, by node: {growth:#?}");
    }
    println!("soaked for {:.0?}: {round} rounds, {acked} acknowledged messages", start.elapsed());
}

/// Repeats work on a thread until the result is dropped.
fn repeat<'scope>(
    scope: &'scope thread::Scope<'scope, '_>,
    interval: Duration,
    mut work: impl FnMut() + Send + 'scope,
) -> mpsc::Sender<()> {
    let (stop, stopped) = mpsc::channel();
    scope.spawn(move || {
        while stopped.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
            work();
        }
    });
    stop
}

/// Fills blob files, and keeps the nodes from becoming idle, when they would release resources.
fn send_large(api: &Api, rng: &mut SeededRng) {
    let channel = Channel::person(&format!("downloader{}", rng.between(0, 32)));
    let message = Api::message("uploader", &channel, "", &rng.bytes(10_000));
    eventually("a large send", || api.try_post_json("/message/send", &message).ok());
}

fn check_activities(history: &History, receiver: &Receiver) {
    let faults = Vec::from_iter(history.faults.iter().map(|fault| fault.kind));
    assert_eq!(faults, [Kind::Stop, Kind::Kill], "expected a restart and a healed node");
    let mut states = history.erasures.iter().flat_map(|erasure| &erasure.states);
    assert!(states.any(|read| read.state == ErasureState::Done), "no user was erased");
    let requests = receiver.requests().take();
    for event in ["msg.offline", "msg.notify", "user.onlinestatus", "msg.changed"] {
        assert!(requests.iter().any(|request| request.event == event), "no {event} webhook");
    }
}

/// Lets the cluster's policy trim the round's messages, so that the live data stays nearly constant.
fn trim_all(api: &Api, suffix: &str) {
    let group = Channel::group(&format!("large{suffix}"));
    let is_empty = || eventually("a sync", || api.try_history("", &group, 1).ok()).is_empty();
    assert!(!is_empty(), "nothing to trim");
    api.post_with_retries("/cluster/retention", &json!({"max_age": 1}));
    eventually_within(JOB_TIMEOUT, "a retention pass", || is_empty().then_some(()));
    api.post_with_retries("/cluster/retention", &json!({"max_age": 0}));
}
