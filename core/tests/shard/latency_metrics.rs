//! What the latency histograms of a shard measure.

use jindou_core::request::{Reply, Request, ShardMetrics};

use crate::world::World;

fn metrics(world: &mut World) -> ShardMetrics {
    let Reply::Metrics(metrics) = world.request_wait("g", Request::Metrics) else {
        panic!("no metrics")
    };
    *metrics
}

/// Sends to a group with two online recipients and an offline one, and delays the commit.
fn send_with_stalled_commit(ms: u64) -> World {
    let mut world = World::new(1);
    world.create_group("g", &["sender", "first", "second", "offline"]);
    let [sender, ..] = ["sender", "first", "second"].map(|uid| world.connect(uid));
    world.hold_commits = true;
    world.send(sender, "g", 2, "1");
    world.run();
    world.advance(ms);
    world
}

#[test]
fn slow_commit_delays_ack_and_each_delivery() {
    let mut world = send_with_stalled_commit(300);
    world.release_commits();
    let ShardMetrics { acks, commits, deliveries, .. } = metrics(&mut world);
    assert_eq!((acks.total(), acks.sum_us()), (1, 300_000));
    assert_eq!(commits.sum_us(), 300_000);
    assert_eq!((deliveries.total(), deliveries.sum_us()), (2, 600_000));
}

#[test]
fn timed_out_send_counts_as_slow_ack() {
    let ShardMetrics { acks, deliveries, .. } = metrics(&mut send_with_stalled_commit(10_000));
    assert_eq!((acks.total(), acks.count_below(1 << 22)), (1, 0));
    assert_eq!(deliveries.total(), 0);
}
