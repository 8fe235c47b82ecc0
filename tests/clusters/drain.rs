//! Draining a node before it is stopped.

use crate::machines::{Machines, Written};
use crate::support::{SPREAD_MAX, eventually, eventually_within};

/// Waits until the number of slots that a node leads satisfies the predicate.
fn await_leads(
    machines: &Machines,
    node: u64,
    what: &str,
    is_wanted: impl Fn(usize, usize) -> bool,
) {
    eventually_within(SPREAD_MAX, &format!("node {node} leads {what}"), || {
        let info = machines.0[0].api().look("/cluster/info").ok()?;
        let slots = info["slots"].as_array()?;
        let leads = slots.iter().filter(|slot| slot["leader"] == node).count();
        is_wanted(leads, slots.len()).then_some(())
    });
}

#[test]
fn a_drained_node_is_not_missed_and_leads_nothing_until_it_is_told_to() {
    let mut machines = Machines::start(3);
    let mut written = Written::default();
    written.write(&machines.0[0], 24);
    await_leads(&machines, 2, "its share", |leads, _| leads > 0);
    // The cluster may first have to confirm that all nodes support draining.
    eventually("node 2 is drained", || {
        machines.operate(0, &["cluster", "drain", "2"]).status.success().then_some(())
    });
    await_leads(&machines, 2, "nothing", |leads, _| leads == 0);
    // Even killing the drained node fails no write.
    machines.0[1].kill();
    written.write_at_once(&machines.0[0], 24);
    machines.0[1].launch();
    machines.0[1].wait_ready();

    // It may be elected when another node stops, and then transfers that leadership too.
    machines.0[2].terminate();
    await_leads(&machines, 1, "everything", |leads, all| leads == all);
    written.write(&machines.0[1], 24);
    machines.0[2].launch();
    machines.0[2].wait_ready();
    eventually("node 2 is resumed", || {
        machines.operate(2, &["cluster", "resume", "2"]).status.success().then_some(())
    });
    await_leads(&machines, 2, "its share", |leads, _| leads > 0);
    machines.0.iter().for_each(|node| written.check(node));
}
