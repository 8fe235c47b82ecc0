//! Retention policies and user erasure (docs/operate/retention.md): their routes, and the background
//! jobs that carry them out.
//!
//! Each shard runs the jobs of the Raft groups that it leads. They only send requests and keep no
//! durable state of their own, so a new leader simply continues.

mod erasure;
mod job;
mod policy;
mod preview;
pub(crate) mod routes;
mod sweeper;
mod token_digests;
mod triggers;

use futures::future::{LocalBoxFuture, join4};
use jindou_core::model::id::ShardId;

use self::{job::Job, sweeper::Sweeper};
pub use self::{policy::has_cluster_policy, sweeper::RetentionStats, triggers::RetentionTriggers};
use crate::Api;

impl Api {
    /// Runs the retention, erasure and token migration jobs of this API's shard, and never returns. `sleep` waits for
    /// a number of milliseconds.
    pub fn run_jobs<'a>(
        &'a self,
        shard: ShardId,
        sleep: &'a dyn Fn(u64) -> LocalBoxFuture<'static, ()>,
    ) -> LocalBoxFuture<'a, ()> {
        Box::pin(async move {
            let job = Job { api: &self.state, shard, sleep };
            let erasures = erasure::runner::run(job);
            let (clients, tokens) = (erasure::admit_clients(job), token_digests::run(job));
            join4(Sweeper::default().run(job), erasures, clients, tokens).await;
        })
    }
}

#[cfg(test)]
mod lifecycle_tests;
#[cfg(test)]
mod tests;
