//! `jindou cluster verify` (G16).

use jindou_testkit::{cluster::TestCluster, eventually};

use crate::{FEW_GROUPS, acked::AckedMessages};

#[test]
fn replicas_are_consistent_under_load_and_a_dead_one_is_reported() {
    let mut cluster = TestCluster::start(3, FEW_GROUPS);
    let mut written = AckedMessages::default();
    written.write(&cluster[0], 24);
    let output = std::thread::scope(|scope| {
        let verify = scope.spawn(|| cluster.run_cli(1, &["cluster", "verify"]));
        while !verify.is_finished() {
            written.write(&cluster[0], 24);
        }
        verify.join().unwrap()
    });
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{output:?}");
    assert!(text.contains("metadata group: 3 replica(s) consistent"), "{text}");
    cluster[2].kill();
    eventually("a report that names node 3", || {
        let output = cluster.run_cli(1, &["cluster", "verify", "--slot", "5"]);
        assert!(!output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stdout).contains("  node 3: ").then_some(())
    });
}
