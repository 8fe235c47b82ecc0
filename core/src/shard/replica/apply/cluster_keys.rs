//! Applies changes to the metadata group's cluster keys.

use bytes::Bytes;

use super::ApplyOutput;
use crate::{
    effect::Effect,
    entry::{KeyChange, KeySwap},
    model::{
        id::{Name, RaftGroupId},
        row::Row,
    },
    request::Failure,
    shard::{
        context::Context,
        replica::{Outcome, Replica, Replicas, cluster_keys::system_account_key},
    },
};

impl Replicas {
    pub(super) fn has_cluster_key(&self, raft_group: RaftGroupId, key: &str) -> bool {
        self.by_id.get(&raft_group).is_some_and(|state| state.cluster.contains_key(key))
    }

    /// Sets a key. An empty value deletes it but leaves an empty row.
    pub(super) fn write_cluster_key(
        &mut self,
        ctx: &mut Context,
        raft_group: RaftGroupId,
        (key, value): (String, Bytes),
        rows: &mut Vec<Row>,
    ) {
        let Some(state) = self.by_id.get_mut(&raft_group) else {
            return;
        };
        if value.is_empty() {
            state.cluster.remove(&key);
        } else {
            state.cluster.insert(key.clone(), value.clone());
        }
        rows.push(Row::ClusterKey { key: key.clone(), value: value.clone() });
        ctx.out.effects.push(Effect::ClusterKey { key, value });
    }

    /// Evaluates a swap once per request; the deduplication window remembers whether it succeeded.
    pub(super) fn swap_cluster_keys(
        &mut self,
        ctx: &mut Context,
        raft_group: RaftGroupId,
        (request, swap): (u128, KeySwap),
        rows: &mut Vec<Row>,
    ) -> Outcome {
        let outcome =
            |succeeded| if succeeded { Outcome::Done } else { Outcome::Failed(Failure::Conflict) };
        let Some(state) = self.by_id.get_mut(&raft_group) else { return outcome(false) };
        if let Some((_, succeeded)) = state.dedupe.find(request) {
            return outcome(succeeded != 0);
        }
        let succeeds = conditions_hold(state, &swap);
        state.dedupe.insert(request, (0, succeeds.into()));
        if succeeds {
            for KeyChange { key, value, .. } in swap.changes {
                self.write_cluster_key(ctx, raft_group, (key, value.into()), rows);
            }
        }
        outcome(succeeds)
    }

    /// Appends a value to a bounded list, overwriting the oldest if it is full.
    pub(super) fn append_cluster_key(
        &mut self,
        ctx: &mut Context,
        raft_group: RaftGroupId,
        (list, value, count_max): (&str, &[u8], u32),
        rows: &mut Vec<Row>,
    ) {
        let next = format!("{list}next");
        let known = self.by_id.get(&raft_group).and_then(|state| state.cluster.get(&next));
        let number = known.and_then(|value| value.first_chunk::<8>());
        let number = number.map_or(1, |number| u64::from_le_bytes(*number));
        let key = format!("{list}{}", number % u64::from(count_max.max(1)));
        let value = [number.to_le_bytes().as_slice(), value].concat();
        self.write_cluster_key(ctx, raft_group, (key, value.into()), rows);
        let number = Bytes::copy_from_slice(&(number + 1).to_le_bytes());
        self.write_cluster_key(ctx, raft_group, (next, number), rows);
    }

    /// Adds or removes system accounts.
    pub(super) fn change_system_accounts(
        &mut self,
        ctx: &mut Context,
        raft_group: RaftGroupId,
        (add, uids): (bool, Vec<Name>),
        output: &mut ApplyOutput,
    ) {
        for uid in uids {
            let value = if add { Bytes::from_static(b"1") } else { Bytes::new() };
            let key = system_account_key(&uid);
            if self.has_cluster_key(raft_group, &key) != add {
                self.write_cluster_key(ctx, raft_group, (key, value), &mut output.rows);
            }
        }
        output.session_updates.system_account_changes += 1;
    }
}

fn conditions_hold(state: &Replica, swap: &KeySwap) -> bool {
    let current = |key| state.cluster.get(key).map(Bytes::as_ref).unwrap_or_default();
    let created = swap.changes.iter().filter(|change| change.expected.is_empty()).count();
    swap.changes.iter().all(|change| current(&change.key) == change.expected)
        && (created == 0
            || (state.cluster_keys(&swap.prefix).count() + created) as u64 <= swap.count_max)
}
