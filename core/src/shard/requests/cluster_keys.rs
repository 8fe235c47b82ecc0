//! Requests for cluster keys: the cluster's own state, stored in the metadata group.

use super::check_lease;
use crate::{
    entry::{Command, KeySwap},
    request::{ClusterWrite, Reply},
    shard::{METADATA_GROUP, Shard, replica::digest_of_request, routing::Caller},
};

impl Shard {
    pub(super) fn write_cluster_keys(&mut self, caller: Caller, entries: Vec<ClusterWrite>) {
        let command = |ClusterWrite { key, value, if_absent }| {
            if if_absent {
                Command::SetClusterKey { key, value }
            } else {
                Command::WriteClusterKey { key, value }
            }
        };
        let commands: Vec<Command> = entries.into_iter().map(command).collect();
        self.replicas.propose_for(&mut self.ctx, caller, METADATA_GROUP, commands);
    }

    pub(super) fn swap_cluster_keys(&mut self, caller: Caller, swap: Box<KeySwap>) {
        let request = digest_of_request(caller).to_le_bytes();
        let commands = vec![Command::SwapClusterKeys { request, swap }];
        self.replicas.propose_for(&mut self.ctx, caller, METADATA_GROUP, commands);
    }

    pub(super) fn read_cluster_keys(&mut self, caller: Caller, prefix: &str) {
        if check_lease(&mut self.ctx, caller, METADATA_GROUP)
            && let Some(state) = self.replicas.get(METADATA_GROUP)
        {
            let keys = state.cluster_keys(prefix);
            let keys = keys.map(|(key, value)| (key.clone(), value.clone())).collect();
            self.ctx.reply(caller, Reply::ClusterKeys(keys));
        }
    }
}
