//! Regression test for what one direct message costs on three nodes: link frames, turns, durable
//! writes and allocations.
//!
//! Messages are sent one at a time, so that they share nothing on any machine. `limits.txt` allows
//! each metric an amount per send, and an amount per second for timed work such as pings and batches
//! for the third replica. A slow machine therefore makes the test less strict, but cannot fail it.

use std::{
    fs,
    time::{Duration, Instant},
};

use jindou_core::model::id::{RaftGroupId, person_channel};
use jindou_testkit::{
    TEST_TIMEOUT,
    client::{Channel, Client, Transport},
    cluster::TestCluster,
    http,
};

const LIMITS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/clusters/send_costs/limits.txt");
const GROUP_COUNT: u16 = 3;
const WARM_UP_TIME: Duration = Duration::from_millis(300);
const ROUND_TIME: Duration = Duration::from_secs(1);

struct Limit {
    metric: String,
    per_send: f64,
    per_second: f64,
}

fn read_limits() -> Vec<Limit> {
    let parse = |line: &str| {
        let fields = Vec::from_iter(line.split_whitespace());
        let (per_send, per_second) = (fields[1].parse().unwrap(), fields[2].parse().unwrap());
        Limit { metric: fields[0].to_owned(), per_send, per_second }
    };
    let text = fs::read_to_string(LIMITS).unwrap();
    text.lines().filter(|line| !line.starts_with('#')).map(parse).collect()
}

/// The limited metrics, summed over all nodes.
fn scrape(cluster: &TestCluster, limits: &[Limit]) -> Vec<f64> {
    let get = |address: String| http::request(&address, "GET", "/metrics", b"").unwrap().text();
    let pages = Vec::from_iter(cluster.iter().map(|node| get(node.manager())));
    let total = |limit: &Limit| {
        let lines = pages.iter().flat_map(|page| page.lines());
        let series = lines.filter(|line| line.split(['{', ' ']).next() == Some(&limit.metric));
        series.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()).sum()
    };
    limits.iter().map(total).collect()
}

/// How much each metric grows during `work` and one scrape.
fn growth(cluster: &TestCluster, limits: &[Limit], work: impl FnOnce()) -> Vec<f64> {
    let before = scrape(cluster, limits);
    work();
    scrape(cluster, limits).iter().zip(before).map(|(after, before)| after - before).collect()
}

/// Connects a sender and a recipient so that every hop crosses nodes: the channel's leader has
/// neither session, and each user's presence owner is the other one's node.
fn connect_pair(cluster: &TestCluster) -> (Client, Client) {
    let group_of = |id: &str| RaftGroupId::of(id, GROUP_COUNT).0;
    let uids = (0..).map(|number| (format!("ann{number}"), format!("bob{number}")));
    let is_spread = |(ann, bob): &(String, String)| {
        [group_of(bob), group_of(ann), group_of(&person_channel(ann, bob))] == [0, 1, 2]
    };
    let (ann, bob) = uids.take(10_000).find(is_spread).unwrap();
    cluster.await_balance();
    let slots = &cluster.info(0)["slots"];
    let connect = |uid, group: usize| {
        Client::connect(&cluster[cluster.index_of(&slots[group]["leader"])], uid, Transport::Tcp)
    };
    (connect(&ann, 0), connect(&bob, 1))
}

/// Runs rounds until each metric has been within its limit once. Elections and late followers only
/// add to a round's counts, and a regression shows in every round.
fn check_costs(driver: &str) {
    let slot_count = GROUP_COUNT.to_string();
    let settings =
        [("WK_SHARDS", "1"), ("WK_CLUSTER_SLOTCOUNT", &slot_count), ("WK_DRIVER", driver)];
    let (cluster, limits) = (TestCluster::start(3, &settings), read_limits());
    let mut exceeded = Vec::from_iter(limits.iter().map(|limit| &limit.metric));
    let (deadline, mut number) = (Instant::now() + TEST_TIMEOUT, 0_u32);
    for round in 1.. {
        let (mut sender, mut recipient) = connect_pair(&cluster);
        let mut send_for = |time| {
            let (end, first) = (Instant::now() + time, number);
            while number < first + 3 || Instant::now() < end {
                number += 1;
                sender.deliver(
                    &Channel::person(recipient.uid()),
                    &number.to_string(),
                    &[b'x'; 128],
                );
                recipient.receive();
            }
            f64::from(number - first)
        };
        // Fills caches and buffers.
        send_for(WARM_UP_TIME);
        let (started, mut send_count) = (Instant::now(), 0.0);
        let with_sends = growth(&cluster, &limits, || send_count = send_for(ROUND_TIME));
        let seconds = started.elapsed().as_secs_f64();
        let idle = [(); 3].map(|()| growth(&cluster, &limits, || ()));
        for (index, limit) in limits.iter().enumerate() {
            let scrape_cost = idle.iter().map(|idle| idle[index]).fold(f64::MAX, f64::min);
            let total = (with_sends[index] - scrape_cost) / send_count;
            let per_send = total - limit.per_second * seconds / send_count;
            let Limit { metric, per_send: max, .. } = limit;
            println!("{metric}: {per_send:.2} per send, limit {max} ({total:.2} with timed work)");
            assert!(with_sends[index] > 0.0, "{metric} is not counted");
            exceeded.retain(|other| *other != metric || per_send > *max);
        }
        if exceeded.is_empty() {
            return;
        }
        assert!(
            round < 5 || Instant::now() < deadline,
            "{exceeded:?} exceeded {LIMITS}; see HACKING.md"
        );
    }
}

#[test]
fn send_stays_within_limits() {
    check_costs("auto");
}

#[test]
fn send_stays_within_limits_on_epoll() {
    check_costs("epoll");
}
