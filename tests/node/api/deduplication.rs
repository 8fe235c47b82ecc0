//! The deduplication window (G4) and its metrics.

use jindou_testkit::{
    client::{Client, Transport},
    node::Node,
};

/// The window once held 16,384 records per slot, however young they were.
#[test]
fn retry_is_deduplicated_after_a_flood_by_another_user() {
    const BATCH: u64 = 500;
    const COUNT: u64 = 40 * BATCH;
    let node = Node::start_with(&[("WK_SHARDS", "1"), ("WK_CLUSTER_SLOTCOUNT", "1")]);
    let api = node.api();
    let (group, other) = (api.group("g", &["ann"]), api.group("other", &["eve"]));
    let first = api.send("ann", &group, "once", b"hi");
    let mut eve = Client::connect(&node, "eve", Transport::Tcp);
    for batch in 0..COUNT / BATCH {
        let send = |number| eve.send(&other, &format!("{batch}-{number}"), b"x").unwrap();
        let last = (0..BATCH).map(send).max().unwrap();
        assert_eq!(eve.ack(last).reason, 1);
    }
    assert_eq!(api.send("ann", &group, "once", b"hi"), first);
    assert_eq!(node.metric("jindou_dedupe_window_seconds"), 900);
    assert!((64 * COUNT..100 * COUNT).contains(&node.metric("jindou_dedupe_bytes")));
}
