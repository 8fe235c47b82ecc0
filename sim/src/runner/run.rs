//! Runs a case: bootstrap, start clients, inject faults, heal, settle and check.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    panic::{AssertUnwindSafe, catch_unwind, set_hook, take_hook},
    rc::Rc,
    sync::Once,
    time::Duration,
};

use jindou_cluster::METADATA_GROUP;
use jindou_core::model::id::RaftGroupId;

use crate::{
    cluster::Cluster,
    faults::FaultInjector,
    history::{self, Violation},
    runner::{
        case::Case,
        script::{self, Controller, Script},
        trace::{Trace, TraceLevel},
    },
    runtime::{Executor, SimRng, sleep, timeout},
    workload::{WorkloadFeature, WorkloadPlan, World},
};

/// The virtual time limit of a run.
const TIME_MAX: Duration = Duration::from_secs(900);
/// The time allowed for replicas to converge.
const EQUAL_MAX_MS: u64 = 20_000;
/// Messages per writer in the burst into a healthy cluster.
const BURST_WHEN_HEALTHY: usize = 40;
/// Messages per writer in the burst just before each fault.
const BURST_BEFORE_FAULT: usize = 15;

/// The result of a run.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    /// Empty if the run passed.
    pub violations: Vec<Violation>,
    /// Elapsed virtual time.
    pub time_ns: u64,
    /// Empty if the run ended early.
    pub history: history::History,
    /// The trace, if enabled.
    pub lines: Vec<String>,
}

thread_local! {
    /// The message of this thread's last panic.
    static PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Captures panics during a run, so that they are reported as violations.
fn catch_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let before = take_hook();
        set_hook(Box::new(move |info| {
            if Executor::try_current().is_some() {
                PANIC
                    .with(|panic| panic.borrow_mut().get_or_insert_with(|| info.to_string()).len());
            } else {
                before(info);
            }
        }));
    });
}

/// Runs a case, tracing at the given level.
pub fn run_case(case: &Case, detail: TraceLevel) -> Outcome {
    run(case, None, detail)
}

/// Like [`run_case`], with a script that runs before the faults of the case. The case must allow two readers.
pub fn run_script(case: &Case, script: &Script<'_>, detail: TraceLevel) -> Outcome {
    run(case, Some(script), detail)
}

fn run(case: &Case, script: Option<&Script<'_>>, detail: TraceLevel) -> Outcome {
    catch_panics();
    PANIC.with(|panic| panic.borrow_mut().take());
    let executor = Executor::new(SimRng::new(case.seed, "executor"));
    executor.set_scheduler_window(case.scheduler_window);
    let trace = Trace::begin(detail);
    let recorded = trace.clone();
    let result = catch_unwind(AssertUnwindSafe(|| {
        executor.block_on(async { timeout(TIME_MAX, run_cluster(case, script, trace)).await })
    }));
    let mut outcome = match result {
        Ok(Ok(outcome)) => outcome,
        Ok(Err(_)) => {
            failure("liveness", format!("the cluster did not settle within {TIME_MAX:?}"))
        }
        Err(_) => {
            let text = PANIC.with(|panic| panic.borrow_mut().take()).unwrap_or_default();
            failure("panic", text)
        }
    };
    outcome.time_ns = executor.now_ns();
    outcome.lines = recorded.lines();
    outcome
}

fn failure(rule: &'static str, text: String) -> Outcome {
    Outcome { violations: vec![Violation { rule, text }], ..Outcome::default() }
}

async fn run_cluster(case: &Case, script: Option<&Script<'_>>, trace: Rc<Trace>) -> Outcome {
    let cluster = Cluster::bootstrap(case, trace.clone()).await;
    trace.record(|| "all nodes are ready".to_owned());
    let outcome = exercise(case, script, &cluster).await;
    let mut outcome = outcome.unwrap_or_else(|Violation { rule, text }| failure(rule, text));
    outcome.violations.extend(false_fork_alarms(&cluster));
    for violation in &outcome.violations {
        trace.record(|| format!("violation: {violation}"));
    }
    for node in cluster.nodes() {
        cluster.kill(node, false);
    }
    outcome
}

/// Runs clients and faults, then checks the history. An error is a violation that ends the run early.
async fn exercise(
    case: &Case,
    script: Option<&Script<'_>>,
    cluster: &Rc<Cluster>,
) -> Result<Outcome, Violation> {
    let (seed, has_bursts) = (case.seed, case.features.contains(&WorkloadFeature::Bursts));
    let mut rng = SimRng::new(seed, "plan");
    let generate = || WorkloadPlan::new(&mut rng, case.client_count_max);
    let mut plans = std::iter::repeat_with(generate);
    let plan = if script.is_some() { plans.find_map(script::adapt_plan) } else { plans.next() };
    let mut plan = plan.expect("plans are endless");
    if case.has_tiny_limits {
        plan.add_offline_members();
    }
    if has_bursts {
        plan.add_burst_group();
    }
    let world = World::new(cluster.clone(), plan, SimRng::new(seed, "clients")).await;
    let clients = world.run();
    if case.probes_health {
        world.probe_health();
    }
    if has_bursts {
        world.check_burst(BURST_WHEN_HEALTHY).await?;
    }
    if let Some(script) = script {
        script(Controller { cluster: cluster.clone(), world: world.clone(), seed }).await?;
    }
    let mut rng = SimRng::new(seed, "pauses");
    let mut faults = FaultInjector::new(&world, SimRng::new(seed, "faults"));
    for scenario in &case.faults {
        sleep(Duration::from_millis(rng.between(200, 4_000))).await;
        if has_bursts {
            world.burst(BURST_BEFORE_FAULT).await;
            sleep(Duration::from_millis(rng.between(0, 80))).await;
        }
        faults.inject(*scenario).await?;
    }
    if has_bursts {
        world.check_recovery().await?;
    } else {
        let ms = if script.is_some() { 1_000 } else { rng.between(1_000, 5_000) };
        sleep(Duration::from_millis(ms)).await;
    }
    cluster.trace.record(|| "faults and new sends have stopped".to_owned());
    let (history, undrained) = world.settle(clients).await;
    let limits = history::Limits {
        has_back_to_back_faults: true,
        has_overload: has_bursts || case.has_tiny_limits,
        ..history::Limits::default()
    };
    let mut violations = history::check_within(&history, &limits);
    if history.acked() == 0 {
        // The other checks hold trivially for such a history.
        violations
            .push(Violation { rule: "liveness", text: "no send was acknowledged".to_owned() });
    }
    violations.extend(compare(cluster).await);
    violations.extend(undrained);
    Ok(Outcome { violations, history, ..Outcome::default() })
}

/// No random fault forks the history, so no node may report a fork.
fn false_fork_alarms(cluster: &Cluster) -> impl Iterator<Item = Violation> {
    cluster.nodes().into_iter().filter_map(|node| {
        let diverged = cluster.process(node)?.threads[0].control.diverged_members();
        let text = format!("node {} reports a fork with {diverged:?}", node.0);
        (!diverged.is_empty()).then_some(Violation { rule: "G15", text })
    })
}

/// G16: replicas that have applied the same entries hold the same rows.
async fn compare(cluster: &Rc<Cluster>) -> Vec<Violation> {
    let raft_groups = (0..cluster.raft_group_count()).map(RaftGroupId).chain([METADATA_GROUP]);
    let mut violations = Vec::new();
    for raft_group in raft_groups {
        let mut left_ms = EQUAL_MAX_MS;
        loop {
            let (mut seen, mut members) = (BTreeMap::new(), BTreeMap::new());
            for node in cluster.nodes() {
                let Some(process) = cluster.process(node) else { continue };
                let status =
                    process.threads.iter().find_map(|thread| thread.groups.status(raft_group));
                if let Some(status) = status {
                    if status.leading {
                        members.clone_from(&status.members);
                    }
                    seen.insert(node, (status.applied, cluster.disk(node).hash(raft_group)));
                }
            }
            // A removed replica may not know that it was removed.
            seen.retain(|node, _| members.contains_key(node));
            let mut states = seen.values();
            let first = states.next();
            if states.all(|state| Some(state) == first) {
                break;
            }
            if left_ms == 0 {
                violations.push(Violation {
                    rule: "G16",
                    text: format!("{raft_group} differs: {seen:?}"),
                });
                break;
            }
            left_ms -= 100;
            sleep(Duration::from_millis(100)).await;
        }
    }
    violations
}
