//! Cluster topology for plugins: the members and channel leaders.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use jindou_api::{Api, ClusterView, NodeView, RaftGroupView};

use super::host_api::failed;
use crate::{
    host::RpcError,
    protocol::messages::{
        BelongNodeReq, BelongNodeResp, BelongNodes, Channel, ClusterConfig, Node, Slot,
    },
};

/// Cache lifetime. A refresh queries every shard of every node.
const CACHE_TTL: Duration = Duration::from_millis(500);

/// A cluster view and its fetch time.
struct CachedView {
    at: Instant,
    view: Arc<ClusterView>,
}

/// The cached cluster view. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct Topology(Arc<Mutex<Option<CachedView>>>);

impl Topology {
    fn last(&self) -> MutexGuard<'_, Option<CachedView>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn view(&self, api: &Api) -> Result<Arc<ClusterView>, RpcError> {
        if let Some(last) = self.last().as_ref().filter(|last| last.at.elapsed() < CACHE_TTL) {
            return Ok(last.view.clone());
        }
        let at = Instant::now();
        let view = Arc::new(api.node().cluster().await.map_err(RpcError::Failed)?);
        *self.last() = Some(CachedView { at, view: view.clone() });
        Ok(view)
    }

    pub(super) async fn config(&self, api: &Api) -> Result<ClusterConfig, RpcError> {
        let view = self.view(api).await?;
        let node = |node: &NodeView| Node {
            id: node.id.0,
            cluster_addr: node.addr.clone(),
            api_addr: node.api_url.clone(),
            online: node.online,
        };
        let slot = |(id, slot): (u16, &RaftGroupView)| Slot {
            id: id.into(),
            leader: slot.leader.map_or(0, |node| node.0),
            term: u32::try_from(slot.term).unwrap_or(u32::MAX),
            replicas: slot.voters.iter().map(|node| node.0).collect(),
        };
        let slots = view.by_slot().map(slot).collect();
        Ok(ClusterConfig { slots, nodes: view.nodes.iter().map(node).collect() })
    }

    /// Groups channels by their leader node.
    pub(super) async fn channels_by_leader(
        &self,
        api: &Api,
        request: BelongNodeReq,
    ) -> Result<BelongNodes, RpcError> {
        let view = self.view(api).await?;
        let mut by_node: BTreeMap<u64, Vec<Channel>> = BTreeMap::new();
        for channel in request.channels {
            let raft_group = api.node().raft_group_of(&channel.channel_id);
            let found = view.raft_groups.iter().find(|view| view.id == raft_group);
            let leader =
                found.and_then(|view| view.leader).ok_or_else(|| failed("a slot has no leader"))?;
            by_node.entry(leader.0).or_default().push(channel);
        }
        let nodes = by_node.into_iter();
        let nodes = nodes.map(|(node_id, channels)| BelongNodeResp { node_id, channels }).collect();
        Ok(BelongNodes { nodes })
    }
}
