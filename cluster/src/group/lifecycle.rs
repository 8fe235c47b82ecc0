//! A replica's lifecycle: restarts of its openraft instance, failure and shutdown.

use std::rc::Rc;

use openraft::async_runtime::watch::WatchReceiver;

use crate::{adapter::runtime::spawn, group::Group, types::Raft};

impl Group {
    /// Detaches the openraft instance, so that shutting it down does not fail the group.
    pub(crate) fn detach_raft(&self) {
        self.raft_instance.set(self.raft_instance.get() + 1);
    }

    /// Attaches a new openraft instance.
    pub(crate) fn attach_raft(self: &Rc<Self>, raft: Raft) {
        self.raft.replace(raft);
        let watched = self.clone();
        spawn(async move { watched.watch().await });
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.failed.get()
    }

    pub(crate) fn is_running(&self) -> bool {
        !self.failed.get() && !self.shared.is_closed()
    }

    /// Follows openraft's state until the group stops.
    pub(super) async fn watch(self: Rc<Self>) {
        let instance = self.raft_instance.get();
        let mut changes = self.raft().server_metrics();
        while self.raft_instance.get() == instance {
            self.update_membership();
            self.update_leadership();
            self.drive_single_node();
            // Fenced by a learner. A sole voter has no election timer, and no other replica will
            // campaign.
            if self.sole_voter.get() && self.is_fenced() {
                self.elect_if_sole_voter().await;
            }
            if changes.changed().await.is_err() {
                break;
            }
        }
        if !self.shared.is_closed() && self.raft_instance.get() == instance {
            let state = self.raft().metrics().borrow_watched().running_state.clone();
            tracing::error!(group = %self.shared.group, ?state, "Raft group stopped");
            self.shared.close();
            self.fail();
        }
    }

    pub(crate) fn fail(&self) {
        self.failed.set(true);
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
