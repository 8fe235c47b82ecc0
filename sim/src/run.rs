//! Runs a case: bootstrap, start clients, inject faults, heal, settle and check.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    panic::{AssertUnwindSafe, catch_unwind, set_hook, take_hook},
    rc::Rc,
    sync::Once,
    time::Duration,
};

use jindou_cluster::CLUSTER_SLOT;
use jindou_core::id::SlotId;

use crate::{
    case::Case,
    cluster::Cluster,
    faults::Faults,
    history::{self, Violation},
    runtime::{Dice, Executor, sleep, timeout},
    story::{Detail, Story},
    workload::{Habit, Plan, World},
};

/// The virtual time limit of a run.
const TIME_MAX: Duration = Duration::from_secs(900);
/// The time allowed for replicas to converge.
const EQUAL_MAX_MS: u64 = 20_000;
/// Messages per writer in the burst into a healthy cluster.
const BURST_ALONE: usize = 40;
/// Messages per writer in the burst just before each fault.
const BURST_BEFORE_FAULT: usize = 15;

/// The result of a run.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    /// Empty if the run passed.
    pub violations: Vec<Violation>,
    /// Elapsed virtual time.
    pub time_ns: u64,
    /// Messages that were acknowledged.
    pub acked: usize,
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
pub fn play(case: &Case, detail: Detail) -> Outcome {
    catch_panics();
    PANIC.with(|panic| panic.borrow_mut().take());
    let executor = Executor::new(Dice::of(case.seed, "executor"));
    executor.set_spread(case.spread);
    let story = Story::begin(detail);
    let told = story.clone();
    let played = catch_unwind(AssertUnwindSafe(|| {
        executor.block_on(async { timeout(TIME_MAX, whole(case, story)).await })
    }));
    let mut outcome = match played {
        Ok(Ok(outcome)) => outcome,
        Ok(Err(_)) => broken("liveness", format!("the cluster did not settle within {TIME_MAX:?}")),
        Err(_) => {
            let text = PANIC.with(|panic| panic.borrow_mut().take()).unwrap_or_default();
            broken("panic", text)
        }
    };
    outcome.time_ns = executor.now_ns();
    outcome.lines = told.lines();
    outcome
}

fn broken(rule: &'static str, text: String) -> Outcome {
    Outcome { violations: vec![Violation { rule, text }], ..Outcome::default() }
}

async fn whole(case: &Case, story: Rc<Story>) -> Outcome {
    let cluster = Cluster::found(case, story.clone()).await;
    story.tell(|| "all nodes are ready".to_owned());
    let outcome = exercise(case, &cluster).await;
    let outcome = outcome.unwrap_or_else(|Violation { rule, text }| broken(rule, text));
    for violation in &outcome.violations {
        story.tell(|| format!("violation: {violation}"));
    }
    for node in cluster.nodes() {
        cluster.kill(node, false);
    }
    outcome
}

/// Runs clients and faults, then checks the history. An error is a violation that ends the run early.
async fn exercise(case: &Case, cluster: &Rc<Cluster>) -> Result<Outcome, Violation> {
    let (seed, has_bursts) = (case.seed, case.habits.contains(&Habit::Bursts));
    let mut plan = Plan::new(&mut Dice::of(seed, "plan"), case.client_count_max);
    if case.has_tiny_limits {
        plan.add_offline_members();
    }
    if has_bursts {
        plan.add_crowd();
    }
    let world = World::new(cluster.clone(), plan, Dice::of(seed, "clients")).await;
    let clients = world.run();
    if has_bursts {
        world.check_burst(BURST_ALONE).await?;
    }
    let mut dice = Dice::of(seed, "pauses");
    let mut faults = Faults::new(&world, Dice::of(seed, "faults"));
    for trouble in &case.troubles {
        sleep(Duration::from_millis(dice.between(200, 4_000))).await;
        if has_bursts {
            world.burst(BURST_BEFORE_FAULT).await;
            sleep(Duration::from_millis(dice.between(0, 80))).await;
        }
        faults.round(*trouble).await;
    }
    if has_bursts {
        world.check_recovery().await?;
    } else {
        sleep(Duration::from_millis(dice.between(1_000, 5_000))).await;
    }
    cluster.story.tell(|| "faults and new sends have stopped".to_owned());
    let (history, undrained) = world.settle(clients).await;
    let limits = history::Limits { is_crowded: true, ..history::Limits::default() };
    let mut violations = history::check_within(&history, &limits);
    violations.extend(compare(cluster).await);
    violations.extend(false_fork_alarms(cluster));
    violations.extend(undrained);
    let acked =
        |attempt: &&history::Attempt| matches!(attempt.outcome, history::Outcome::Acked { .. });
    let acked = history.attempts.iter().filter(acked).count();
    Ok(Outcome { violations, acked, ..Outcome::default() })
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
    let slots = (0..cluster.slot_count()).map(SlotId).chain([CLUSTER_SLOT]);
    let mut violations = Vec::new();
    for slot in slots {
        let mut left_ms = EQUAL_MAX_MS;
        loop {
            let (mut seen, mut members) = (BTreeMap::new(), BTreeMap::new());
            for node in cluster.nodes() {
                let Some(process) = cluster.process(node) else { continue };
                let status = process.threads.iter().find_map(|thread| thread.groups.status(slot));
                if let Some(status) = status {
                    if status.leading {
                        members.clone_from(&status.members);
                    }
                    seen.insert(node, (status.applied, cluster.disk(node).hash(slot)));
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
                violations
                    .push(Violation { rule: "G16", text: format!("{slot} differs: {seen:?}") });
                break;
            }
            left_ms -= 100;
            sleep(Duration::from_millis(100)).await;
        }
    }
    violations
}
