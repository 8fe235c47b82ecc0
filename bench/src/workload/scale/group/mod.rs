//! Load on large groups: bursts or a steady rate, with offline members, churn and members that never acknowledge.

mod audit;
mod backend;
pub(super) mod members;
mod plan;
mod report;

use std::{
    thread::{scope, sleep},
    time::{Duration, Instant},
};

use anyhow::ensure;

use audit::Findings;
use plan::Plan;

use super::{Applied, join, observe, reconnect::Pool, senders::Senders, tag::Tag, worker};
use crate::{
    args::{GroupArgs, Sizes, Via},
    client::Profile,
    distributed::Fleet,
    engine::nanos,
    report::Report,
    workload::setup::{prepare, profile},
};

/// Each HTTP sender is a thread.
const HTTP_SENDERS_MAX: usize = 1_000;
/// The generator keeps a record of each message and the uids of each group in memory.
const COUNT_MAX: usize = 20_000_000;

pub(crate) fn run(args: &GroupArgs) -> anyhow::Result<Report> {
    let common = &args.common;
    let plan = Plan { args, run: Tag::new_run(common.seed) };
    validate(plan)?;
    prepare(common)?;
    let clock = Instant::now();
    let has_channels = args.via != Via::Sendbatch;
    if has_channels {
        backend::create_groups(plan)?;
    }
    let online = args.groups * args.online;
    let mut workers = worker::start_all(common, plan.run, (online, args.per_worker), clock)?;
    let profile = Profile {
        verify: 0,
        sync_once: args.via == Via::Command,
        ..profile(common, &Sizes::one(args.size), true)?
    };
    let clients = match args.via {
        Via::Message | Via::Command => Some(connect_senders(plan, &profile, clock)?),
        Via::Sendbatch | Via::Stream => None,
    };
    if has_channels {
        backend::warm_up(plan)?;
    }
    observe(common, &args.observation, clock, || apply(plan, clock, clients, &mut workers))
}

fn validate(plan: Plan<'_>) -> anyhow::Result<()> {
    let GroupArgs { common, groups, members, online, no_ack, senders, via, churn, .. } = plan.args;
    ensure!(online <= members, "--online exceeds --members");
    ensure!(no_ack <= online, "--no-ack exceeds --online");
    ensure!(
        groups.saturating_mul(*members.max(senders)) <= COUNT_MAX,
        "more than {COUNT_MAX} members"
    );
    ensure!(plan.schedule(0).nth(COUNT_MAX).is_none(), "more than {COUNT_MAX} messages");
    match via {
        Via::Message | Via::Command => return Ok(()),
        Via::Sendbatch => {
            ensure!(!common.rpc && churn.is_none(), "sendbatch excludes --rpc and --churn")
        }
        Via::Stream => {
            ensure!(common.protocol == 5 || common.rpc, "streams need protocol 5 or --rpc")
        }
    }
    ensure!(plan.sender_count() <= HTTP_SENDERS_MAX, "more than {HTTP_SENDERS_MAX} HTTP senders");
    Ok(())
}

fn connect_senders<'a>(
    plan: Plan<'_>,
    profile: &'a Profile,
    clock: Instant,
) -> anyhow::Result<Senders<'a>> {
    let (uids, channels) =
        (0..plan.sender_count()).map(|n| (plan.sender(n), plan.channel(n))).unzip();
    let pool = Pool::connect(&plan.args.common, profile, clock, uids)?;
    Ok(Senders::new(pool, channels, plan.args.channel_type, plan.run))
}

/// Sends through `clients`, or through the HTTP API without them, and waits for the deliveries.
fn apply(
    plan: Plan<'_>,
    clock: Instant,
    clients: Option<Senders<'_>>,
    workers: &mut Fleet<'_>,
) -> anyhow::Result<Applied> {
    let start = nanos(clock.elapsed());
    let span = start..start + nanos(plan.args.duration);
    let (log, churn) = scope(|scope| {
        let churn = scope.spawn(|| backend::churn(plan, clock, &span));
        let log = match clients {
            Some(clients) => {
                let last = plan.schedule(start).last().unwrap_or(start);
                let timeout = Duration::from_nanos(span.end - last) + plan.args.drain;
                // Senders stay online to the end, to notice their own messages coming back.
                clients.run(plan.schedule(start), timeout, |_| nanos(clock.elapsed()) >= span.end)
            }
            None => backend::send(plan, clock, &span),
        };
        anyhow::Ok((log?, join(churn)??))
    })?;
    sleep(Duration::from_nanos(span.end).saturating_sub(clock.elapsed()));
    let accepted = log.accepted();
    let mut findings = Findings::new()?;
    workers.call(&accepted)?.into_iter().try_for_each(|part| findings.merge(part))?;
    let report = report::build(plan.args, &log, &findings, &churn)?;
    Ok(Applied { report, span, accepted: accepted.len() as u64 })
}
