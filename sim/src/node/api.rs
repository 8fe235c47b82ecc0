//! The node's HTTP API without HTTP: the real routes and JSON on a simulated shard.

use std::{cell::RefCell, collections::BTreeSet, rc::Rc, time::Duration};

use bytes::Bytes;
use futures::future::{FutureExt as _, LocalBoxFuture, ready};
use jindou_api::{
    ClusterChange, ClusterStats, ClusterView, Health, IoStats, LogPage, LogQuery, Node,
    ProcessStats, PrometheusQuery, Recovery, RecoveryOptions, ReplicaView, Secret, Series, Warning,
};
use jindou_core::{
    effect::Now,
    model::id::{Name, NodeId, RaftGroupId, SlotLayout},
    request::{Failure, Reply, Request, Target},
};

use crate::{
    injected_bugs::InjectedBug,
    node::shard::Mailbox,
    runtime::{SimRng, timeout},
};

/// The API's interface to a simulated shard.
pub struct ApiNode {
    pub mailbox: Rc<Mailbox>,
    pub raft_group_count: u16,
    /// Shards of the node.
    pub shard_count: u16,
    /// Generates missing `client_msg_no` values.
    pub rng: RefCell<SimRng>,
    pub injected_bug: Option<InjectedBug>,
    /// State for injected bugs: stream events seen, by `client_msg_no` and event ID.
    pub known: RefCell<BTreeSet<(Name, Name)>>,
}

impl ApiNode {
    /// Sends a request to the shard, applying any injected bug.
    async fn request_with_bug(&self, to: Target, mut request: Request) -> Reply {
        let Some(bug) = self.injected_bug else { return self.mailbox.request(to, request).await };
        bug.mutate_request(&mut request, &mut self.known.borrow_mut());
        let mut reply = self.mailbox.request(to, request.clone()).await;
        bug.mutate_reply(&request, &mut reply);
        reply
    }
}

/// The result of operations that simulations never use.
fn not_simulated<T: 'static>() -> LocalBoxFuture<'static, Result<T, String>> {
    ready(Err("not simulated".to_owned())).boxed_local()
}

impl Node for ApiNode {
    fn request(&self, to: Target, request: Request) -> LocalBoxFuture<'_, Reply> {
        self.request_with_bug(to, request).boxed_local()
    }

    fn request_until(
        &self,
        until_ms: u64,
        to: Target,
        request: Request,
    ) -> LocalBoxFuture<'_, Reply> {
        let remaining_ms = until_ms.saturating_sub(self.mailbox.now().mono_ms);
        let asked = self.request_with_bug(to, request);
        async move {
            let response = timeout(Duration::from_millis(remaining_ms), asked).await;
            response.unwrap_or(Reply::Failed(Failure::Timeout))
        }
        .boxed_local()
    }

    fn layout(&self) -> SlotLayout {
        SlotLayout::one_to_one(self.raft_group_count)
    }

    fn shards(&self) -> u16 {
        self.shard_count
    }

    fn now(&self) -> Now {
        self.mailbox.now()
    }

    fn random(&self) -> u128 {
        let mut rng = self.rng.borrow_mut();
        u128::from(rng.next()) << 64 | u128::from(rng.next())
    }

    fn health(&self) -> Health {
        Health::default()
    }

    fn process(&self) -> ProcessStats {
        ProcessStats::default()
    }

    fn io(&self) -> Vec<IoStats> {
        Vec::new()
    }

    fn cluster_stats(&self) -> LocalBoxFuture<'_, Result<ClusterStats, String>> {
        not_simulated()
    }

    fn cluster(&self) -> LocalBoxFuture<'_, Result<ClusterView, String>> {
        not_simulated()
    }

    fn replicas(&self, _: RaftGroupId) -> LocalBoxFuture<'_, Result<Vec<ReplicaView>, String>> {
        not_simulated()
    }

    fn change_cluster(&self, _: ClusterChange) -> LocalBoxFuture<'_, Result<(), String>> {
        not_simulated()
    }

    fn recover(&self, _: RecoveryOptions) -> LocalBoxFuture<'_, Result<Recovery, String>> {
        not_simulated()
    }

    fn logs(&self, _: LogQuery) -> LocalBoxFuture<'_, Result<LogPage, String>> {
        not_simulated()
    }

    fn login_key(&self) -> LocalBoxFuture<'_, Result<Secret, String>> {
        not_simulated()
    }

    fn logouts(&self, _: &str) -> Vec<Bytes> {
        Vec::new()
    }

    fn query_prometheus(
        &self,
        _: PrometheusQuery,
    ) -> LocalBoxFuture<'_, Result<Vec<Series>, String>> {
        not_simulated()
    }

    fn recent_warnings(&self) -> Vec<Warning> {
        Vec::new()
    }

    fn query_peers(
        &self,
        _: Option<NodeId>,
        _: String,
    ) -> LocalBoxFuture<'_, Vec<(NodeId, Result<String, String>)>> {
        ready(Vec::new()).boxed_local()
    }
}
