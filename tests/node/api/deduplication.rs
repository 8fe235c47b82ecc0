//! The deduplication window (G4) and its metric.

use std::time::Instant;

use jindou_testkit::{eventually, node::Node};

#[test]
fn window_metric_falls_when_a_retry_would_be_stored_twice() {
    let node = Node::start_with(&[
        ("WK_SHARDS", "1"),
        ("WK_CLUSTER_SLOTCOUNT", "2"),
        ("WK_LIMITS_DEDUPECOUNTMAX", "8"),
    ]);
    let (api, began) = (node.api(), Instant::now());
    let group = api.group("g", &["ann"]);
    let send = |number: u8| api.send("ann", &group, &number.to_string(), b"hi");
    let window = || node.metric("jindou_dedupe_window_seconds");
    let first = send(0);
    assert_eq!((send(0), window()), (first, 900));
    for number in 1..=8 {
        send(number);
    }
    let short = window();
    assert!(short <= began.elapsed().as_secs() + 1, "{short}");
    eventually("the window to grow while idle", || (window() > short).then_some(()));
    assert_ne!(send(0), first);
}
