//! The node's HTTP API without HTTP: the real routes and JSON on a simulated shard.

use std::{cell::RefCell, collections::BTreeSet, rc::Rc, time::Duration};

use bytes::Bytes;
use futures::future::{FutureExt as _, LocalBoxFuture, ready};
use jindou_api::{
    ClusterChange, ClusterFigures, ClusterView, Health, Io, LogPage, LogQuery, Node, PastQuery,
    Process, Recovery, ReplicaView, Secret, Series, Warning,
};
use jindou_core::{
    effect::Now,
    id::{Name, NodeId, SlotId, Slots},
    request::{Failure, Reply, Request, Target},
};

use crate::{
    planted::Planted,
    runtime::{Dice, timeout},
    shard::Desk,
};

/// The API's interface to a simulated shard.
pub struct Front {
    pub desk: Rc<Desk>,
    pub slot_count: u16,
    /// Shards of the node.
    pub shard_count: u16,
    /// Generates missing `client_msg_no` values.
    pub dice: RefCell<Dice>,
    pub planted: Option<Planted>,
    /// State for injected bugs: stream events seen, by `client_msg_no` and event ID.
    pub known: RefCell<BTreeSet<(Name, Name)>>,
}

impl Front {
    /// Sends a request to the shard, applying any injected bug.
    async fn spoilt(&self, to: Target, mut request: Request) -> Reply {
        let Some(planted) = self.planted else { return self.desk.request(to, request).await };
        planted.spoil_request(&mut request, &mut self.known.borrow_mut());
        let mut reply = self.desk.request(to, request.clone()).await;
        planted.spoil_reply(&request, &mut reply);
        reply
    }
}

/// The result of operations that simulations never use.
fn nothing<T: 'static>() -> LocalBoxFuture<'static, Result<T, String>> {
    ready(Err("not simulated".to_owned())).boxed_local()
}

impl Node for Front {
    fn ask(&self, to: Target, request: Request) -> LocalBoxFuture<'_, Reply> {
        self.spoilt(to, request).boxed_local()
    }

    fn ask_by(&self, until_ms: u64, to: Target, request: Request) -> LocalBoxFuture<'_, Reply> {
        let rest_ms = until_ms.saturating_sub(self.desk.now().mono_ms);
        let asked = self.spoilt(to, request);
        async move {
            let answer = timeout(Duration::from_millis(rest_ms), asked).await;
            answer.unwrap_or(Reply::Failed(Failure::Timeout))
        }
        .boxed_local()
    }

    fn slots(&self) -> Slots {
        Slots::single(self.slot_count)
    }

    fn shards(&self) -> u16 {
        self.shard_count
    }

    fn now(&self) -> Now {
        self.desk.now()
    }

    fn random(&self) -> u128 {
        let mut dice = self.dice.borrow_mut();
        u128::from(dice.next()) << 64 | u128::from(dice.next())
    }

    fn health(&self) -> Health {
        Health::default()
    }

    fn process(&self) -> Process {
        Process::default()
    }

    fn io(&self) -> Vec<Io> {
        Vec::new()
    }

    fn figures(&self) -> LocalBoxFuture<'_, Result<ClusterFigures, String>> {
        nothing()
    }

    fn cluster(&self) -> LocalBoxFuture<'_, Result<ClusterView, String>> {
        nothing()
    }

    fn replicas(&self, _: SlotId) -> LocalBoxFuture<'_, Result<Vec<ReplicaView>, String>> {
        nothing()
    }

    fn change_cluster(&self, _: ClusterChange) -> LocalBoxFuture<'_, Result<(), String>> {
        nothing()
    }

    fn recover(&self) -> LocalBoxFuture<'_, Result<Recovery, String>> {
        nothing()
    }

    fn logs(&self, _: LogQuery) -> LocalBoxFuture<'_, Result<LogPage, String>> {
        nothing()
    }

    fn login_key(&self) -> LocalBoxFuture<'_, Result<Secret, String>> {
        nothing()
    }

    fn logouts(&self, _: &str) -> Vec<Bytes> {
        Vec::new()
    }

    fn has_older_nodes(&self) -> bool {
        false
    }

    fn past(&self, _: PastQuery) -> LocalBoxFuture<'_, Result<Vec<Series>, String>> {
        nothing()
    }

    fn failures(&self) -> Vec<Warning> {
        Vec::new()
    }

    fn reports(
        &self,
        _: Option<NodeId>,
        _: String,
    ) -> LocalBoxFuture<'_, Vec<(NodeId, Result<String, String>)>> {
        ready(Vec::new()).boxed_local()
    }
}
