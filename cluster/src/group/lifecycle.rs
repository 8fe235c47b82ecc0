//! A replica's lifecycle: restarts of its openraft instance, failure and shutdown.

use std::{cell::Cell, rc::Rc};

use openraft::{async_runtime::watch::WatchReceiver, metrics::RaftServerMetrics};

use crate::{
    adapter::runtime::spawn,
    group::Group,
    types::{Raft, TypeConfig},
};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    /// The group fails if its openraft instance stops.
    #[default]
    Attached,
    /// The instance is being replaced.
    Detached,
    /// Stopped permanently after a fatal error.
    Failed,
}

/// The relation between a group and its openraft instance.
#[derive(Default)]
pub(super) struct Lifecycle {
    phase: Cell<Phase>,
    instance: Cell<u64>,
}

impl Lifecycle {
    pub(super) fn has_failed(&self) -> bool {
        self.phase.get() == Phase::Failed
    }

    /// Identifies the current openraft instance.
    fn instance(&self) -> u64 {
        self.instance.get()
    }

    /// Detaches the instance, so that shutting it down does not fail the group.
    pub(super) fn detach(&self) {
        self.instance.set(self.instance.get() + 1);
        self.enter(Phase::Detached);
    }

    fn attach(&self) {
        assert_ne!(self.phase.get(), Phase::Attached, "two openraft instances share a log");
        self.enter(Phase::Attached);
    }

    fn fail(&self) {
        self.enter(Phase::Failed);
    }

    fn enter(&self, phase: Phase) {
        if !self.has_failed() {
            self.phase.set(phase);
        }
    }
}

/// The server metrics that a group follows. The time of the last leader contact is not among them,
/// because it changes with every append.
fn role(metrics: &RaftServerMetrics<TypeConfig>) -> impl PartialEq + use<> {
    let memberships = [&metrics.membership_config, &metrics.committed_membership_config];
    (
        metrics.vote,
        metrics.state,
        metrics.current_leader,
        memberships.map(|stored| *stored.log_id()),
    )
}

impl Group {
    /// Attaches a new openraft instance.
    pub(crate) fn attach_raft(self: &Rc<Self>, raft: Raft) {
        self.lifecycle.attach();
        self.raft.replace(raft);
        let watched = self.clone();
        spawn(async move { watched.watch().await });
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.lifecycle.has_failed()
    }

    pub(crate) fn is_running(&self) -> bool {
        !self.lifecycle.has_failed() && !self.shared.is_closed()
    }

    /// Follows openraft's state until the group stops.
    pub(super) async fn watch(self: Rc<Self>) {
        let instance = self.lifecycle.instance();
        let mut changes = self.raft().server_metrics();
        while self.lifecycle.instance() == instance {
            let seen = role(&changes.borrow_watched());
            self.update_membership();
            self.update_leadership();
            self.renew_lease();
            self.drive_single_node();
            // Fenced by a learner. A sole voter has no election timer, and no other replica will
            // campaign.
            if self.membership.is_sole_voter() && self.is_fenced() {
                self.elect_if_sole_voter().await;
            }
            if changes.wait_until(|metrics| role(metrics) != seen).await.is_err() {
                break;
            }
        }
        if !self.shared.is_closed() && self.lifecycle.instance() == instance {
            let state = self.raft().metrics().borrow_watched().running_state.clone();
            tracing::error!(group = %self.shared.group, ?state, "Raft group stopped");
            self.shared.close();
            self.fail();
        }
    }

    pub(crate) fn fail(&self) {
        self.lifecycle.fail();
        self.update_leadership();
        self.shared.fail_deferred();
        self.fail_single_node_proposals();
    }

    /// Stops the group. Uncommitted proposals fail, but may remain in the log.
    pub(crate) async fn shutdown(&self) {
        self.shared.close();
        self.fail_single_node_proposals();
        self.shutdown_single_node().await;
        let _ = self.raft().shutdown().await;
        self.update_leadership();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_during_a_restart_is_permanent() {
        let lifecycle = Lifecycle::default();
        let first = lifecycle.instance();
        lifecycle.detach();
        assert!(lifecycle.instance() != first && !lifecycle.has_failed());
        lifecycle.fail();
        lifecycle.attach();
        assert!(lifecycle.has_failed());
    }

    #[test]
    #[should_panic(expected = "two openraft instances")]
    fn attach_requires_detach() {
        Lifecycle::default().attach();
    }
}
