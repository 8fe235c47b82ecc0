//! `jindou cluster verify` (G16).

use crate::machines::{Machines, Written};
use crate::support::eventually;

#[test]
fn replicas_are_consistent_under_load_and_a_dead_one_is_reported() {
    let mut machines = Machines::start(3);
    let mut written = Written::default();
    written.write(&machines.0[0], 24);
    let output = std::thread::scope(|scope| {
        let verify = scope.spawn(|| machines.operate(1, &["cluster", "verify"]));
        while !verify.is_finished() {
            written.write(&machines.0[0], 24);
        }
        verify.join().unwrap()
    });
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{output:?}");
    assert!(text.contains("metadata group: 3 replica(s) consistent"), "{text}");
    machines.0[2].kill();
    eventually("a report that names node 3", || {
        let output = machines.operate(1, &["cluster", "verify", "--slot", "5"]);
        assert!(!output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stdout).contains("  node 3: ").then_some(())
    });
}
