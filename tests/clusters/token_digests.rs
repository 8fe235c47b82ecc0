//! Stored tokens become digests when an upgrade from 0.5.0 finishes, and their users stay logged in.

use jindou_core::release::CURRENT;
use jindou_testkit::{
    REBALANCE_TIMEOUT,
    client::{Client, Login, Transport},
    cluster::TestCluster,
    eventually_within,
    file_search::search,
    node::Node,
};

use crate::upgrade_hold::{HOLD, await_raised};

/// More than one page of the migration.
const USER_COUNT: usize = 300;
/// Repetitive, so that it cannot be found in compressed data without decompressing that.
const OLD: &str = "old.token.old.token.old.token.";
const NEW: &str = "new.token.new.token.new.token.";

fn can_log_in(node: &Node, uid: &str, token: &str) -> bool {
    Client::login(node, &Login::new(uid, Transport::Tcp).token(token)).is_ok()
}

#[test]
fn plain_tokens_leave_the_data_files() {
    let mut cluster = TestCluster::prepare(
        1,
        &[("WK_CLUSTER_GROUPCOUNT", "1"), ("WK_TOKENAUTHON", "true"), (HOLD, "true")],
    );
    let node = &mut cluster[0];
    node.set("WK_RETENTION_PURGETIME", "4s");
    node.restart();
    let uids: Vec<String> = (0..USER_COUNT).map(|number| format!("user{number}")).collect();
    for uid in &uids {
        node.api().token(uid, OLD, 0, 0);
    }
    node.terminate();
    let found = |node: &Node| search(&node.data(), &[OLD, NEW].map(str::to_owned));
    assert!(!found(node).is_empty(), "0.5.0 needs the plain token");

    node.set(HOLD, "false");
    node.restart();
    await_raised(std::slice::from_ref(node), CURRENT);
    node.api().token("ann", NEW, 0, 0);
    eventually_within(REBALANCE_TIMEOUT, "no token in any file", || {
        found(node).is_empty().then_some(())
    });
    node.kill();
    node.restart();
    assert!(uids.iter().all(|uid| can_log_in(node, uid, OLD)));
    assert_eq!([NEW, OLD].map(|token| can_log_in(node, "ann", token)), [true, false]);
}
