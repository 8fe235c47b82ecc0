//! Cluster topology for plugins: the members and channel leaders.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use jindou_api::{Api, ClusterView, NodeView, SlotView};

use super::calls::failed;
use crate::plugins::{
    AskError,
    messages::{BelongNodeReq, BelongNodeResp, BelongNodes, Channel, ClusterConfig, Node, Slot},
};

/// Cache lifetime. A refresh queries every shard of every node.
const FRESH: Duration = Duration::from_millis(500);

/// A cluster view and its fetch time.
struct Look {
    at: Instant,
    view: Arc<ClusterView>,
}

/// The cached cluster view. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct Sight(Arc<Mutex<Option<Look>>>);

impl Sight {
    fn last(&self) -> MutexGuard<'_, Option<Look>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn look(&self, api: &Api) -> Result<Arc<ClusterView>, AskError> {
        if let Some(last) = self.last().as_ref().filter(|last| last.at.elapsed() < FRESH) {
            return Ok(last.view.clone());
        }
        let at = Instant::now();
        let view = Arc::new(api.node().cluster().await.map_err(AskError::Failed)?);
        *self.last() = Some(Look { at, view: view.clone() });
        Ok(view)
    }

    pub(super) async fn config(&self, api: &Api) -> Result<ClusterConfig, AskError> {
        let view = self.look(api).await?;
        let node = |node: &NodeView| Node {
            id: node.id.0,
            cluster_addr: node.addr.clone(),
            api_addr: node.api_url.clone(),
            online: node.online,
        };
        let slot = |(id, slot): (u16, &SlotView)| Slot {
            id: id.into(),
            leader: slot.leader.map_or(0, |node| node.0),
            term: u32::try_from(slot.term).unwrap_or(u32::MAX),
            replicas: slot.voters.iter().map(|node| node.0).collect(),
        };
        let slots = view.numbered().map(slot).collect();
        Ok(ClusterConfig { slots, nodes: view.nodes.iter().map(node).collect() })
    }

    /// Groups channels by their leader node.
    pub(super) async fn belonging(
        &self,
        api: &Api,
        asked: BelongNodeReq,
    ) -> Result<BelongNodes, AskError> {
        let view = self.look(api).await?;
        let mut by_node: BTreeMap<u64, Vec<Channel>> = BTreeMap::new();
        for channel in asked.channels {
            let slot = api.node().slot_of(&channel.channel_id);
            let found = view.slots.iter().find(|view| view.slot == slot);
            let leader =
                found.and_then(|view| view.leader).ok_or_else(|| failed("a slot has no leader"))?;
            by_node.entry(leader.0).or_default().push(channel);
        }
        let nodes = by_node.into_iter();
        let nodes = nodes.map(|(node_id, channels)| BelongNodeResp { node_id, channels }).collect();
        Ok(BelongNodes { nodes })
    }
}
