//! The `reads` workload: closed-loop reads of a [`Population`], while some of its users send in chats
//! that are not cached.

use std::{
    collections::BTreeMap,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    thread::sleep,
    time::Instant,
};

use anyhow::{Context, ensure};
use memchr::memmem;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{Applied, observe, observe_users};
use crate::{
    args::{Observation, PopulationArgs, ReadKind, ReadsArgs},
    distributed::{Fleet, Part},
    engine::{
        http_load::{ApiClient, UsersApi},
        nanos,
    },
    report::{self, Report, RequestStats, RequestsMeasurement, thousands},
    workload::{
        population::{MESSAGE, Population, Request, SYNC_MESSAGES},
        requests::StatusError,
        setup::{new_run_id, prepare, run_parallel},
    },
};

/// Shared by all connections, because a histogram for each of thousands would be large.
#[derive(Serialize, Deserialize)]
struct Tally {
    stats: RequestStats,
    /// Overload responses by status.
    rejected: BTreeMap<u16, u64>,
}

pub(crate) fn run(args: &ReadsArgs) -> anyhow::Result<Report> {
    let PopulationArgs { common, users, .. } = &args.population;
    ensure!(
        args.client_api.is_none() || !common.is_token_generated,
        "--client-api needs the --token that `populate` was given"
    );
    prepare(common)?;
    let population = Population { prefix: &common.prefix, users: *users };
    read(&mut ApiClient::new(common)?, &population.probe())
        .context("cannot read the population; run `populate` with this --users and --prefix")?;
    set_up(args, population)?;
    // Each run starts elsewhere, so that it does not find the previous run's data in the caches.
    let offset = (new_run_id(common.seed) >> 33) as usize;
    let pairs = population.pair_count();
    let unrelated_pairs = args.observation.unrelated_pairs.min(pairs);
    let observation = Observation { unrelated_pairs, ..args.observation.clone() };
    let uid = |at: usize| {
        let (first, second) = population.chat((offset + at / 2) % pairs);
        if at.is_multiple_of(2) { first } else { second }
    };
    let clock = Instant::now();
    let load = || apply(args, population, offset, clock);
    match common.is_token_generated {
        // Logging the population's users in would replace their token.
        true => observe(common, &observation, clock, load),
        false => observe_users(common, &observation, clock, &uid, load),
    }
}

/// Adds the members that this kind of read needs.
fn set_up(args: &ReadsArgs, population: Population<'_>) -> anyhow::Result<()> {
    let PopulationArgs { common, connections, backoff, .. } = &args.population;
    ensure!(args.add_members == 0 || args.kind == ReadKind::Hall, "--add-members needs `hall`");
    let requests = match args.kind {
        ReadKind::Hall => population.extend_hall(args.add_members),
        ReadKind::Search => population.add_searchers(*connections, common.token()),
        ReadKind::Sync | ReadKind::Unchanged | ReadKind::History => Vec::new(),
    };
    let mut client = ApiClient::new(common)?;
    for request in &requests {
        let mut tries = 1;
        while let Err(error) = read(&mut client, request) {
            if tries >= common.tries || !error.downcast_ref().is_some_and(StatusError::is_overload)
            {
                return Err(error.context("setup"));
            }
            tries += 1;
            sleep(*backoff);
        }
    }
    Ok(())
}

/// Returns the bytes and messages of the response.
fn read(client: &mut ApiClient<'_>, request: &Request) -> anyhow::Result<(usize, usize)> {
    let Request { path, body, expected } = request;
    client.call(path, &body.to_string(), |response| {
        ensure!(memmem::find(response, expected.as_bytes()).is_some(), "{path} returned no items");
        Ok((response.len(), memmem::find_iter(response, MESSAGE.as_bytes()).count()))
    })
}

fn apply(
    args: &ReadsArgs,
    population: Population<'_>,
    offset: usize,
    clock: Instant,
) -> anyhow::Result<Applied> {
    let PopulationArgs { common, users, connections, backoff } = &args.population;
    let (count, objects) = objects(args, population);
    let mut fleet = Fleet::start(common, clock, 1, *connections, "answered")?;
    let (before, start) = (fleet.usage()?, Instant::now());
    fleet.broadcast(&offset)?;
    let (after, elapsed) = (fleet.usage()?, start.elapsed());
    let (mut stats, mut rejected) = (RequestStats::new()?, BTreeMap::from([(429, 0), (503, 0)]));
    for part in fleet.collect::<Tally>()? {
        stats.merge(part.stats)?;
        part.rejected.into_iter().for_each(|(status, n)| *rejected.entry(status).or_default() += n);
    }
    let RequestStats { latency, failed, first_error, bytes, items, .. } = stats;
    let (kind, latency) = (args.kind.name(), latency.summary());
    let target = args.client_api.as_deref().unwrap_or(common.http());
    let title = format!(
        "reads      {kind} of {} {objects} in turn on {target}, {connections} connections",
        thousands(count as u64),
    );
    let settings = json!({
        "workload": "reads",
        "kind": kind,
        "target": target,
        "client_api": args.client_api.is_some(),
        "users": users,
        "connections": connections,
        "backoff_s": backoff.as_secs_f64(),
        "duration_s": args.duration.as_secs_f64(),
        "once": args.once,
    });
    let measured = RequestsMeasurement { latency, bytes, elapsed, before, after };
    let mut report = report::requests(title, settings, common, &measured);
    let statuses = rejected.iter().map(|(status, count)| format!("{count} with HTTP {status}"));
    report.lines.push(format!(
        "check      {:.1} messages per response; rejected {}; failed {failed}",
        items as f64 / latency.count.max(1) as f64,
        statuses.collect::<Vec<_>>().join(", "),
    ));
    if let Some(warning) = warning(args.kind, latency.count, items) {
        report.lines.push(format!("           {warning}"));
    }
    report.add("messages", items.into());
    report.add("rejected", json!(rejected));
    report.add("failed", failed.into());
    report
        .failures
        .extend(first_error.map(|error| format!("{failed} reads failed; first: {error}")));
    let begin = nanos(start.duration_since(clock));
    Ok(Applied { report, span: begin..begin + nanos(elapsed), accepted: latency.count })
}

/// The number and name of the objects that are read in turn.
fn objects(args: &ReadsArgs, population: Population<'_>) -> (usize, &'static str) {
    match args.kind {
        ReadKind::Sync | ReadKind::Unchanged => (population.busy_count(), "lists"),
        ReadKind::History => (population.history_count(), "chats"),
        ReadKind::Hall => (population.hall_member_count(), "members"),
        ReadKind::Search => (args.population.connections, "users"),
    }
}

pub(crate) fn generate(args: &ReadsArgs, part: &Part) -> anyhow::Result<()> {
    let PopulationArgs { common, users, connections, backoff } = &args.population;
    let population = Population { prefix: &common.prefix, users: *users };
    let (count, _) = objects(args, population);
    let build = |number, connection| match args.kind {
        ReadKind::Sync => population.sync(number),
        ReadKind::Unchanged => population.unchanged_sync(number),
        ReadKind::History => population.history(number),
        ReadKind::Hall => population.hall_history(number),
        // A user may run only two searches at a time.
        ReadKind::Search => population.search(connection),
    };
    let tally = Mutex::new(Tally { stats: RequestStats::new()?, rejected: BTreeMap::new() });
    let next = AtomicUsize::new(part.index);
    let users = args.client_api.as_ref().map(|urls| UsersApi::new(common, urls)).transpose()?;
    part.mark();
    let (offset, start) = (part.recv::<usize>()?, Instant::now());
    run_parallel(&Vec::from_iter(part.share(*connections)), |_, &index| {
        let mut client = match &users {
            Some(users) => users.client(index),
            None => ApiClient::on_node(common, index)?,
        };
        let mut retry = None;
        while start.elapsed() < args.duration && !common.is_stopped() {
            let number = retry.take().unwrap_or_else(|| next.fetch_add(part.count, Relaxed));
            if args.once && number >= count {
                break;
            }
            let request = build((offset + number) % count, index);
            if args.client_api.is_some() {
                client.set_user(request.reader(), common.token());
            }
            let sent_at = Instant::now();
            let result = read(&mut client, &request);
            let latency = nanos(sent_at.elapsed());
            let mut tally = tally.lock().unwrap_or_else(PoisonError::into_inner);
            let error = match result {
                Ok((bytes, messages)) => {
                    tally.stats.latency.record(latency);
                    tally.stats.bytes += bytes as u64;
                    tally.stats.items += messages as u64;
                    continue;
                }
                Err(error) => error,
            };
            if let Some(error) = error.downcast_ref::<StatusError>().filter(|e| e.is_overload()) {
                *tally.rejected.entry(error.status).or_default() += 1;
                retry = Some(number);
            } else {
                tally.stats.failed += 1;
                tally.stats.first_error.get_or_insert_with(|| format!("{error:#}"));
                client.use_next_node();
            }
            drop(tally);
            sleep(args.duration.saturating_sub(start.elapsed()).min(*backoff));
        }
        Ok(())
    })?;
    part.mark();
    part.send(&tally);
    Ok(())
}

/// Explains why the responses were not the work that `kind` is meant to measure.
fn warning(kind: ReadKind, responses: u64, messages: u64) -> Option<&'static str> {
    match kind {
        ReadKind::Sync => (messages < responses * SYNC_MESSAGES).then_some(
            "some lists were incomplete, which inflates the rate; check that `populate` finished",
        ),
        ReadKind::Unchanged => (messages > 0)
            .then_some("some lists had changes, because their chats were populated more than once"),
        ReadKind::History | ReadKind::Hall | ReadKind::Search => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incomplete_or_changed_lists_cause_a_warning() {
        let warns = |kind, messages| warning(kind, 2, messages).is_some();
        assert!(warns(ReadKind::Sync, 399) && !warns(ReadKind::Sync, 400));
        assert!(warns(ReadKind::Unchanged, 1) && !warns(ReadKind::Unchanged, 0));
    }
}
