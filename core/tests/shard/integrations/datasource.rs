//! System accounts supplied by a datasource (docs/reference/http-api.md#datasource).

use crate::world::{Client, World};
use jindou_core::settings::Settings;

const NOT_IN_GROUP: u64 = 3;
const SUCCESS: u64 = 1;

fn world() -> (World, Client, Client) {
    let settings = Settings {
        has_datasource: true,
        shard_count: 3,
        raft_group_count: 8,
        ..crate::settings_without_tokens()
    };
    let mut world = World::with(settings);
    world.create_group("g", &["ann"]);
    let (ann, boss) = (world.connect("ann"), world.connect("boss"));
    world.take_output(ann);
    world.take_output(boss);
    (world, ann, boss)
}

/// The reason codes of the SENDACKs since the last call.
fn acked(world: &mut World, client: Client) -> Vec<u64> {
    let output = world.take_output(client);
    let acks = output.iter().filter_map(|frame| frame["result"]["reasonCode"].as_u64());
    acks.collect()
}

#[test]
fn unauthorized_sends_wait_for_datasource_in_order() {
    let (mut world, ann, boss) = world();
    world.send(ann, "g", 2, "1");
    world.run();
    assert_eq!(
        (acked(&mut world, ann), world.datasource_queries),
        (vec![SUCCESS], 0),
        "no query is needed"
    );
    for number in ["1", "2", "3"] {
        world.send(boss, "g", 2, number);
    }
    world.advance(200);
    assert_eq!((acked(&mut world, boss), world.datasource_queries), (vec![], 1));
    world.complete_datasource_query(Some(&["boss"]));
    world.advance(400);
    assert_eq!(acked(&mut world, boss), [SUCCESS; 3]);
    let eve = world.connect("eve");
    world.take_output(eve);
    world.send(eve, "g", 2, "1");
    world.run();
    assert_eq!((acked(&mut world, eve), world.datasource_queries), (vec![NOT_IN_GROUP], 1));
}

#[test]
fn failed_datasource_is_retried_after_backoff() {
    let (mut world, ann, boss) = world();
    world.send(boss, "g", 2, "1");
    world.run();
    world.complete_datasource_query(None);
    world.advance(200);
    assert_eq!((acked(&mut world, boss), world.datasource_queries), (vec![NOT_IN_GROUP], 1));
    world.send(boss, "g", 2, "2");
    world.run();
    assert_eq!(
        (acked(&mut world, boss), world.datasource_queries),
        (vec![NOT_IN_GROUP], 1),
        "rejected immediately"
    );
    world.advance(15_000);
    world.send(boss, "g", 2, "3");
    world.send(ann, "g", 2, "1");
    world.run();
    assert_eq!(world.datasource_queries, 2);
    world.complete_datasource_query(Some(&["boss"]));
    world.advance(400);
    assert_eq!((acked(&mut world, boss), acked(&mut world, ann)), (vec![SUCCESS], vec![SUCCESS]));
}

#[test]
fn slow_datasource_delays_sends_only_once() {
    let (mut world, _, boss) = world();
    world.send(boss, "g", 2, "1");
    world.advance(300);
    assert!(acked(&mut world, boss).is_empty());
    world.advance(1_000);
    assert_eq!((acked(&mut world, boss), world.datasource_queries), (vec![NOT_IN_GROUP], 1));
    world.advance(9_000);
    world.complete_datasource_query(None);
    world.advance(15_000);
    world.send(boss, "g", 2, "2");
    world.run();
    assert_eq!((acked(&mut world, boss), world.datasource_queries), (vec![NOT_IN_GROUP], 2));
    world.complete_datasource_query(Some(&["boss"]));
    world.send(boss, "g", 2, "3");
    world.run();
    assert_eq!((acked(&mut world, boss), world.datasource_queries), (vec![SUCCESS], 2));
}
