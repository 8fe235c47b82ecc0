//! What the background jobs share: leadership, polling and pacing.

use futures::future::LocalBoxFuture;
use jindou_core::{
    model::{
        erasure::{ErasureReply, ErasureRequest},
        id::{RaftGroupId, ShardId},
    },
    request::{Reply, Request, Target},
};

use crate::{
    backend::change::error::{from_reply, unexpected},
    protocol::response::ApiError,
    state::ApiState,
};

/// How often an idle job looks for work, and the longest pause of a busy one.
const POLL_MS: u64 = 1_000;

/// The environment of a background job.
#[derive(Clone, Copy)]
pub(super) struct Job<'a> {
    pub(super) api: &'a ApiState,
    pub(super) shard: ShardId,
    pub(super) sleep: &'a dyn Fn(u64) -> LocalBoxFuture<'static, ()>,
}

impl Job<'_> {
    pub(super) fn now_ms(self) -> u64 {
        self.api.node.now().mono_ms
    }

    /// See [`ErasureReply::LedGroups`].
    pub(super) async fn led_groups(self) -> Result<Vec<(RaftGroupId, bool)>, ApiError> {
        let reply = read(self.api, Target::Shard(self.shard), ErasureRequest::LedGroups).await?;
        let ErasureReply::LedGroups(groups) = reply else { return Err(unexpected()) };
        Ok(groups)
    }

    /// Waits for the next poll. Aligned to the wall clock, it shares a wakeup with the status polls.
    pub(super) async fn idle(self) {
        let period_ms = (self.api.settings.retention_interval_ms / 2).clamp(1, POLL_MS);
        (self.sleep)(period_ms - self.api.node.now().unix_ms.unsigned_abs() % period_ms).await;
    }

    /// Pauses for as long as the last piece of work took, so that a job slows down under load.
    pub(super) async fn pace(self, started_ms: u64) {
        (self.sleep)((self.now_ms() - started_ms).clamp(1, POLL_MS)).await;
    }
}

/// Sends a request that yields an [`ErasureReply`].
pub(super) async fn read(
    api: &ApiState,
    to: Target,
    request: ErasureRequest,
) -> Result<ErasureReply, ApiError> {
    let reply = api.node.request(to, Request::Erasure(Box::new(request))).await;
    let Reply::Erasure(reply) = reply else { return Err(from_reply(&reply)) };
    Ok(*reply)
}
