//! Submits proposals, and retries those that an idle group rejected.

use std::{rc::Rc, time::Duration};

use bytes::Bytes;
use openraft::{AsyncRuntime, Instant as _};

use crate::{
    Runtime,
    adapter::{proposal::responder, runtime::Instant},
    group::{Group, run_now},
    types::{EntryBytes, TypeConfig},
};

/// How long proposals wait for an idle group to reach a quorum.
const WAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for the responses to one heartbeat.
const WAKE_INTERVAL: Duration = Duration::from_millis(2);

impl Group {
    /// Proposes an entry. Call order is preserved.
    pub(crate) fn propose(self: &Rc<Self>, proposal: u64, entry: Bytes) {
        if self.lifecycle.has_failed() {
            self.shared.propose_failed(proposal);
        } else if let Some(entry) = self.propose_single_node(proposal, entry) {
            self.propose_raft(proposal, entry);
        }
    }

    /// Proposes an entry through openraft.
    pub(crate) fn propose_raft(self: &Rc<Self>, proposal: u64, entry: Bytes) {
        if self.lifecycle.has_failed() {
            self.shared.propose_failed(proposal);
        } else if !self.shared.queue_behind_deferred(proposal, &entry) {
            self.submit(proposal, entry);
        }
    }

    fn submit(self: &Rc<Self>, proposal: u64, entry: Bytes) {
        self.shared.begin_proposal();
        let write_responder = responder::<TypeConfig>(self.shared.clone(), proposal, entry.clone());
        let group = self.clone();
        // openraft's queue has capacity, so this completes on the first poll.
        run_now(async move {
            let written =
                group.raft().client_write_ff(EntryBytes::new(entry), Some(write_responder)).await;
            if let Err(error) = written {
                tracing::debug!(group = %group.shared.group, %error, "proposal failed: Raft group has stopped");
            }
        });
    }

    /// Wakes a group whose openraft lease expired while it was idle, and resubmits the rejected
    /// proposals.
    pub(super) async fn wake(self: Rc<Self>) {
        let Some(_running) = self.waking.try_start() else { return };
        self.retry_deferred().await;
    }

    async fn retry_deferred(self: &Rc<Self>) {
        let deadline = Instant::now() + WAKE_TIMEOUT;
        while self.shared.has_deferred() {
            if Instant::now() >= deadline || self.raft().trigger().heartbeat().await.is_err() {
                self.shared.fail_deferred();
                return;
            }
            Runtime::sleep(WAKE_INTERVAL).await;
            for (proposal, entry) in self.shared.take_deferred() {
                self.submit(proposal, entry);
            }
            // Proposals that are rejected again are requeued during this sleep.
            Runtime::sleep(WAKE_INTERVAL).await;
        }
    }
}
