//! Subcommands and usage errors of the load generator. Each workload's options are in a submodule.

mod agent;
mod common;
mod compare;
mod day;
mod fanout;
mod idle;
mod load;
mod manager;
mod neighbours;
mod population;
mod requests;
mod room;
mod scale;
mod send;
mod storm;
mod streams;
mod tester;
mod values;

use std::ffi::OsString;

use anstream::eprintln;
use clap::{CommandFactory, Parser, Subcommand, error::ErrorKind};

pub(crate) use agent::AgentArgs;
pub(crate) use common::CommonArgs;
pub(crate) use compare::CompareArgs;
pub(crate) use day::DayArgs;
pub(crate) use fanout::FanoutArgs;
pub(crate) use idle::IdleArgs;
pub(crate) use load::{Arrivals, Guarantees, Load, Pairs, Until};
pub(crate) use manager::ManagerArgs;
pub(crate) use neighbours::{Disturbance, NeighboursArgs};
pub(crate) use population::{PopulationArgs, ReadKind, ReadsArgs};
pub(crate) use requests::{RequestsArgs, Route};
pub(crate) use room::RoomArgs;
pub(crate) use scale::{GroupArgs, Observation, OverloadArgs, Via};
pub(crate) use send::SendArgs;
pub(crate) use storm::StormArgs;
pub(crate) use streams::StreamsArgs;
pub(crate) use tester::TesterArgs;
pub(crate) use values::{Sizes, Target, duration};

use values::{payload_size, positive, rate};

/// Generate load against a server and measure its performance.
#[derive(Debug, Parser)]
#[command(name = "jindou bench", bin_name = "jindou bench", version, args_override_self = true)]
pub(crate) struct Bench {
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// Subcommands of `jindou bench`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    #[command(flatten)]
    Run(Workload),
    /// Compare reports and show changes that exceed run-to-run noise
    Compare(CompareArgs),
    /// Generate load for a remote coordinator (see --agents)
    Agent(AgentArgs),
    /// Generate load for the stress test page of a Jindou or WuKongIM manager
    Tester(TesterArgs),
    /// The HTTP client of bench/changes.py and bench/retention.py
    #[command(hide = true)]
    Replay {
        /// HOST:PORT of each connection
        #[arg(required = true)]
        addresses: Vec<String>,
    },
    /// A child process of `group` or `room`
    #[command(hide = true)]
    Worker,
}

/// The workloads.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum Workload {
    /// Benchmark direct messages between pairs of connections
    Send(SendArgs),
    /// Benchmark fan-out to one group with all members online
    Fanout(FanoutArgs),
    /// Benchmark idle connections
    Idle(IdleArgs),
    /// Benchmark a reconnect storm: all clients disconnect, reconnect and sync missed messages
    Storm(StormArgs),
    /// Benchmark streamed messages and the delivery of their deltas
    Streams(StreamsArgs),
    /// Test a cluster before going live: direct chats, groups, reads, reconnects and membership changes
    Day(DayArgs),
    /// Benchmark the HTTP API with one request in flight per connection
    Requests(RequestsArgs),
    /// Measure noisy-neighbour latency: direct messages with and without a disturbance
    Neighbours(NeighboursArgs),
    /// Measure latency and CPU cost of the manager's overview page on an idle and a busy node
    Manager(ManagerArgs),
    /// Load large groups with bursts, floods and churn, and measure unrelated users
    Group(GroupArgs),
    /// Offer a multiple of the peak send rate, and measure goodput and unrelated users
    Overload(Box<OverloadArgs>),
    /// Benchmark a live room: joins, delivery order and latency, and skipped messages
    Room(RoomArgs),
    /// Fill a test cluster with a year of users, chats, groups and messages. The data is permanent
    #[command(
        after_help = "Nothing removes this data afterwards, so do not use a production cluster.\n\
        An interrupted run is not resumed: a rerun keeps the users and groups, and adds all messages again."
    )]
    Populate(PopulationArgs),
    /// Benchmark reads of the data that `populate` wrote, and measure unrelated users
    Reads(ReadsArgs),
}

impl Workload {
    pub(crate) fn common(&self) -> &CommonArgs {
        match self {
            Workload::Send(args) => &args.common,
            Workload::Fanout(args) => &args.common,
            Workload::Idle(args) => &args.common,
            Workload::Day(args) => &args.common,
            Workload::Storm(args) => &args.common,
            Workload::Streams(args) => &args.common,
            Workload::Requests(args) => &args.common,
            Workload::Neighbours(args) => &args.common,
            Workload::Manager(args) => &args.common,
            Workload::Group(args) => &args.common,
            Workload::Room(args) => &args.common,
            Workload::Overload(args) => &args.send.common,
            Workload::Populate(args) => &args.common,
            Workload::Reads(args) => &args.population.common,
        }
    }

    pub(crate) fn common_mut(&mut self) -> &mut CommonArgs {
        match self {
            Workload::Send(args) => &mut args.common,
            Workload::Fanout(args) => &mut args.common,
            Workload::Idle(args) => &mut args.common,
            Workload::Day(args) => &mut args.common,
            Workload::Storm(args) => &mut args.common,
            Workload::Streams(args) => &mut args.common,
            Workload::Requests(args) => &mut args.common,
            Workload::Neighbours(args) => &mut args.common,
            Workload::Manager(args) => &mut args.common,
            Workload::Group(args) => &mut args.common,
            Workload::Room(args) => &mut args.common,
            Workload::Overload(args) => &mut args.send.common,
            Workload::Populate(args) => &mut args.common,
            Workload::Reads(args) => &mut args.population.common,
        }
    }

    /// The send options of workloads with a configurable rate.
    pub(crate) fn load(&self) -> Option<&Load> {
        match self {
            Workload::Send(args) => Some(&args.load),
            Workload::Fanout(args) => Some(&args.load),
            Workload::Idle(_)
            | Workload::Group(_)
            | Workload::Room(_)
            | Workload::Overload(_)
            | Workload::Populate(_)
            | Workload::Reads(_)
            | Workload::Day(_)
            | Workload::Storm(_)
            | Workload::Streams(_)
            | Workload::Requests(_)
            | Workload::Neighbours(_)
            | Workload::Manager(_) => None,
        }
    }
}

/// The definition of `jindou bench`, for the command-line reference.
pub fn command() -> clap::Command {
    Bench::command()
}

/// The names of all workloads.
pub fn workloads() -> Vec<String> {
    let command = command();
    let names = command.get_subcommands().map(clap::Command::get_name);
    names.filter(|name| Workload::has_subcommand(name)).map(str::to_owned).collect()
}

/// Parses the arguments after `jindou bench`. Exits on `--help`, `--version` or a usage error.
pub(crate) fn parse(args: impl Iterator<Item = OsString>) -> Command {
    let argv: Vec<OsString> = args.collect();
    read(&argv).unwrap_or_else(|error| match usage_error(&error) {
        None => error.exit(),
        Some(mistake) => {
            eprintln!("jindou bench: {mistake}");
            std::process::exit(2)
        }
    })
}

/// Like [`parse`], but returns usage errors instead of exiting.
pub(crate) fn try_parse(args: impl Iterator<Item = OsString>) -> Result<Command, String> {
    let argv: Vec<OsString> = args.collect();
    read(&argv).map_err(|error| usage_error(&error).unwrap_or_else(|| "no workload".to_owned()))
}

fn read(argv: &[OsString]) -> Result<Command, clap::Error> {
    let all = std::iter::once(OsString::from("jindou bench")).chain(argv.iter().cloned());
    let mut command = Bench::try_parse_from(all)?.command;
    let common = match &mut command {
        Command::Run(workload) => workload.common_mut(),
        Command::Tester(args) => &mut args.common,
        Command::Compare(_) | Command::Agent(_) | Command::Replay { .. } | Command::Worker => {
            return Ok(command);
        }
    };
    common.argv = argv.iter().map(|word| word.to_string_lossy().into_owned()).collect();
    common.generate_token()?;
    Ok(command)
}

/// Formats a usage error on one line. Returns `None` for help and version output.
fn usage_error(error: &clap::Error) -> Option<String> {
    if !error.use_stderr() || error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand {
        return None;
    }
    let text = error.to_string();
    let message = text.strip_prefix("error: ").unwrap_or(&text);
    let is_about = |part: &&str| !part.starts_with("Usage:") && !part.starts_with("For more");
    let parts = message.split("\n\n").map(str::trim).filter(is_about);
    let parts: Vec<_> = parts
        .map(|part| part.lines().map(str::trim).collect::<Vec<_>>().join(" "))
        .filter(|part| !part.is_empty())
        .collect();
    Some(parts.join("; "))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, clippy::panic, reason = "tests")]

    use std::time::Duration;

    use super::{common::HTTP, values::Cpus, *};
    use crate::client::any::ServerKind;

    fn parse(line: &str) -> Result<Workload, clap::Error> {
        let argv = std::iter::once("bench").chain(line.split_whitespace());
        match Bench::try_parse_from(argv)?.command {
            Command::Run(workload) => Ok(workload),
            Command::Compare(_)
            | Command::Agent(_)
            | Command::Tester(_)
            | Command::Replay { .. }
            | Command::Worker => {
                panic!("{line}")
            }
        }
    }

    #[test]
    fn clap_definition_is_valid() {
        Bench::command().debug_assert();
    }

    #[test]
    fn parses_full_command_line() {
        let line = "send --target ws://h:5200/x -n 1_000 -k 1 --size 256 --rate 5000 --arrivals poisson \
                    --warmup 500ms --duration 2m --pid 7 --pid 8 --pin 0,2-3 --seed 9 --json out.json";
        let Workload::Send(args) = parse(line).unwrap() else { panic!() };
        assert_eq!(
            args.common.target,
            Target {
                server_kind: ServerKind::Im,
                ws: true,
                tls: false,
                authorities: vec!["h:5200".to_owned()],
                path: "/x".to_owned()
            }
        );
        assert_eq!((args.connections, args.in_flight, args.load.size), (1000, 1, Sizes::one(256)));
        assert_eq!((args.load.rate, args.load.arrivals), (Some(5000.0), Arrivals::Poisson));
        assert_eq!(args.load.warmup, Duration::from_millis(500));
        assert_eq!(args.load.duration, Duration::from_secs(120));
        assert_eq!(args.common.pid, [7, 8]);
        assert_eq!(args.common.pin, Some(Cpus(vec![0, 2, 3])));
    }

    #[test]
    fn defaults_and_invalid_arguments() {
        let Workload::Fanout(args) = parse("fanout").unwrap() else { panic!() };
        assert_eq!((args.members, args.senders, args.in_flight), (1000, 1, 1));
        assert_eq!(args.common.target.to_string(), "tcp://127.0.0.1:5100");
        let Workload::Idle(args) = parse("idle --target tcp://a:1,b:2").unwrap() else { panic!() };
        assert_eq!(args.common.target.authorities, ["a:1", "b:2"]);
        assert_eq!(args.common.target.to_string(), "tcp://a:1,b:2");
        let Workload::Neighbours(args) = parse("neighbours group").unwrap() else { panic!() };
        assert_eq!((args.pairs.connections, args.members, args.rate), (20, 10_000, None));
        assert_eq!(args.pairs.warmup, Duration::from_secs(3));
        let Workload::Manager(args) = parse("manager --pages 2").unwrap() else { panic!() };
        assert_eq!((args.user.as_str(), args.pages, args.rate), ("guest", 2.0, 5_000.0));
        assert_eq!((args.pairs.connections, args.pairs.warmup), (100, Duration::from_secs(1)));
        for line in [
            "",
            "neighbours",
            "nothing",
            "send --target tcp://a:1,b",
            "send -n 0",
            "send --target http://h:1",
            "send --target tcp://h",
            "send --rate 0",
            "send --protocol 6",
            "send --duration soon",
            "send --size 1000000",
            "idle --source 10.0.0.9-10.0.0.1",
            "idle --ca /nowhere",
            "idle --pin x",
            "idle --hold 3x",
            "compare a.json",
            "populate",
            "populate --users 10",
            "populate --users 25",
            "reads --users 20",
        ] {
            assert!(parse(line).is_err(), "{line}");
        }
    }

    #[test]
    fn usage_errors_fit_one_line() {
        for (line, message) in [
            ("send -n 0", "invalid value '0' for '--connections <N>': expected a positive integer"),
            (
                "send --rat 5",
                "unexpected argument '--rat' found; tip: a similar argument exists: '--rate'",
            ),
            ("requests", "the following required arguments were not provided: <ROUTE>"),
            (
                "requests all",
                "invalid value 'all' for '<ROUTE>' [possible values: sync, history, send, first, commands]",
            ),
        ] {
            assert_eq!(usage_error(&parse(line).unwrap_err()).as_deref(), Some(message), "{line}");
        }
        for line in ["", "--help", "send --help", "--version"] {
            assert_eq!(usage_error(&parse(line).unwrap_err()), None, "{line}");
        }
    }

    #[test]
    fn token_is_registered_only_for_the_generators_own_users_or_on_request() {
        let common_of = |words: Vec<&str>| {
            let command = try_parse(words.into_iter().map(OsString::from)).unwrap();
            let Command::Run(workload) = command else { panic!() };
            workload.common().clone()
        };
        for (line, registers, token_size) in [
            ("idle", true, 32),
            ("idle --prefix bench2 --target tcp://a:1 --http http://a:2", true, 32),
            ("idle --prefix user", false, 0),
            ("idle --prefix=", false, 0),
            ("idle --prefix user --register", true, 32),
            ("idle --target tcp://a:1", false, 0),
            ("fanout --target nats://a:1 --http http://a:2", false, 0),
            ("idle --token t", false, 1),
            ("idle --token t --register", true, 1),
            ("idle --token=", false, 0),
        ] {
            let common = common_of(line.split(' ').collect());
            assert_eq!((common.register, common.token().len()), (registers, token_size), "{line}");
            let agent = common_of(common.argv.iter().map(String::as_str).collect());
            assert_eq!((agent.register, agent.token()), (registers, common.token()), "{line}");
        }
        assert_ne!(common_of(vec!["idle"]).token(), common_of(vec!["idle"]).token());
    }

    #[test]
    fn api_is_known_if_explicit_or_target_is_default() {
        for (line, http, is_known) in [
            ("idle", HTTP, true),
            ("idle --target tcp://10.0.0.1:5100", HTTP, false),
            (
                "idle --target tcp://10.0.0.1:5100 --http http://10.0.0.1:5001",
                "http://10.0.0.1:5001",
                true,
            ),
        ] {
            let Workload::Idle(args) = parse(line).unwrap() else { panic!() };
            assert_eq!((args.common.http(), args.common.knows_http()), (http, is_known), "{line}");
        }
    }
}
