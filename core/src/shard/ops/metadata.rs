//! Cluster keys and system accounts: the cluster's own state, stored in the metadata group.

use bytes::Bytes;

use super::{
    check_lease,
    table::{Incoming, commands, requests},
    uids_size,
};
use crate::{
    effect::Effect,
    entry::{Command, KeyChange, KeySwap},
    model::{demo, id::Name, row::Row},
    release::format,
    request::{ClusterWrite, Failure, Reply},
    shard::{
        METADATA_GROUP, Shard,
        context::Context,
        replica::{
            ApplyContext, Outcome, Replica, Replicas, digest_of_request, system_account_key,
        },
        routing::Caller,
        system_accounts::{COUNT_MAX, stored_list},
    },
};

requests! {
    ReadClusterKeys { prefix } => {
        size: 0,
        adds_data: false,
        serve: |shard, Incoming { caller, .. }| shard.read_cluster_keys(caller, &prefix),
    }
    WriteClusterKeys { entries } => {
        size: entries.iter().map(|entry| entry.key.len() + entry.value.len()).sum(),
        adds_data: false,
        serve: |shard, Incoming { caller, .. }| shard.write_cluster_keys(caller, entries),
    }
    SwapClusterKeys(swap) => {
        // Every demo login writes a key. An older node would treat its token as a real user's.
        format: if swap.prefix == demo::KEY_PREFIX { format::RELEASE_0_6 } else { format::RELEASED },
        size: swap.size(),
        adds_data: false,
        serve: |shard, Incoming { caller, .. }| shard.swap_cluster_keys(caller, swap),
    }
    AppendClusterKey { list, value, count_max } => {
        size: value.len(),
        adds_data: false,
        serve: |shard, Incoming { caller, .. }| {
            let command = Command::AppendClusterKey { list, value, count_max };
            shard.replicas.propose_for(&mut shard.ctx, caller, METADATA_GROUP, vec![command]);
        },
    }
    ChangeSystemAccounts { add, uids } => {
        size: uids_size(uids),
        adds_data: false,
        serve: |shard, Incoming { caller, .. }| {
            propose_system_accounts(&mut shard.ctx, &mut shard.replicas, caller, add, uids);
        },
    }
    CacheSystemAccounts { add, uids } => {
        size: uids_size(uids),
        adds_data: false,
        serve: |shard, Incoming { caller, .. }| {
            let reply = shard.system_accounts.set_overrides(add, uids);
            shard.system_accounts.update_exemptions(&mut shard.ctx);
            shard.ctx.reply(caller, reply);
        },
    }
    CheckSystemAccount { uid } => {
        format: format::NODE_LOCAL,
        size: uid.len(),
        adds_data: false,
        serve: |shard, Incoming { caller, .. }| {
            shard.ctx.reply(caller, Reply::Failed(Failure::Busy));
        },
    }
}

// These name their old formats, because the metadata group must work until it has raised the format.
commands! {
    SetClusterKey { key, value } => {
        format: format::INITIAL,
        size: 64 + key.len() + value.len(),
        reads: |_| (),
        apply: |state| {
            if !state.replica.cluster.contains_key(&key) {
                write_cluster_key(state, key, value.into());
            }
        },
    }
    WriteClusterKey { key, value } => {
        format: format::INITIAL,
        size: 64 + key.len() + value.len(),
        reads: |_| (),
        apply: |state| write_cluster_key(state, key, value.into()),
    }
    SwapClusterKeys { request, swap } => {
        format: format::COMPARE_AND_SWAP,
        size: swap.size(),
        reads: |_| (),
        apply: |state| apply_swap(state, u128::from_le_bytes(request), *swap),
    }
    AppendClusterKey { list, value, count_max } => {
        format: format::METADATA_LISTS,
        size: 64 + list.len() + value.len(),
        reads: |_| (),
        apply: |state| append_cluster_key(state, &list, &value, count_max),
    }
    ChangeSystemAccounts { add, uids } => {
        format: format::INITIAL,
        size: 96 + uids_size(uids),
        reads: |_| (),
        apply: |state| change_system_accounts(state, add, uids),
    }
}

impl Shard {
    fn write_cluster_keys(&mut self, caller: Caller, entries: Vec<ClusterWrite>) {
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

    fn swap_cluster_keys(&mut self, caller: Caller, swap: Box<KeySwap>) {
        let request = digest_of_request(caller).to_le_bytes();
        let commands = vec![Command::SwapClusterKeys { request, swap }];
        self.replicas.propose_for(&mut self.ctx, caller, METADATA_GROUP, commands);
    }

    fn read_cluster_keys(&mut self, caller: Caller, prefix: &str) {
        if check_lease(&mut self.ctx, caller, METADATA_GROUP)
            && let Some(state) = self.replicas.get(METADATA_GROUP)
        {
            let keys = state.cluster_keys(prefix);
            let keys = keys.map(|(key, value)| (key.clone(), value.clone())).collect();
            self.ctx.reply(caller, Reply::ClusterKeys(keys));
        }
    }
}

/// Adds or removes system accounts, if this shard leads the metadata group.
fn propose_system_accounts(
    ctx: &mut Context,
    replicas: &mut Replicas,
    caller: Caller,
    add: bool,
    uids: Vec<Name>,
) {
    if !ctx.leads(METADATA_GROUP) {
        return ctx.reject_not_leader(caller, METADATA_GROUP);
    }
    if uids.is_empty() {
        return ctx.reply(caller, Reply::Done);
    }
    if add && stored_list(replicas).len() + uids.len() > COUNT_MAX {
        return ctx.reply(caller, Reply::Failed(Failure::TooLarge));
    }
    replicas.propose_for(
        ctx,
        caller,
        METADATA_GROUP,
        vec![Command::ChangeSystemAccounts { add, uids }],
    );
}

/// Sets a key. An empty value deletes it but leaves an empty row.
fn write_cluster_key(state: &mut ApplyContext<'_>, key: String, value: Bytes) {
    let ApplyContext { ctx, replica, output, position, .. } = state;
    if value.is_empty() {
        replica.cluster.remove(&key);
    } else {
        replica.cluster.insert(key.clone(), value.clone());
    }
    output.rows.push(Row::ClusterKey { key: key.clone(), value: value.clone() });
    if position.raft_group == METADATA_GROUP {
        ctx.out.effects.push(Effect::ClusterKey { key, value });
    }
}

/// Evaluates a swap once per request; the deduplication window remembers whether it succeeded.
fn apply_swap(state: &mut ApplyContext<'_>, request: u128, swap: KeySwap) -> Outcome {
    let outcome =
        |succeeded| if succeeded { Outcome::Done } else { Outcome::Failed(Failure::Conflict) };
    if let Some((_, succeeded)) = state.replica.dedupe.find(request) {
        return outcome(succeeded != 0);
    }
    let succeeds = conditions_hold(state.replica, &swap);
    state.replica.dedupe.insert(request, 0, succeeds.into());
    if succeeds {
        for KeyChange { key, value, .. } in swap.changes {
            write_cluster_key(state, key, value.into());
        }
    }
    outcome(succeeds)
}

fn conditions_hold(replica: &Replica, swap: &KeySwap) -> bool {
    let current = |key| replica.cluster.get(key).map(Bytes::as_ref).unwrap_or_default();
    let created = swap.changes.iter().filter(|change| change.expected.is_empty()).count();
    swap.changes.iter().all(|change| current(&change.key) == change.expected)
        && (created == 0
            || (replica.cluster_keys(&swap.prefix).count() + created) as u64 <= swap.count_max)
}

/// Appends a value to a bounded list, overwriting the oldest if it is full.
fn append_cluster_key(state: &mut ApplyContext<'_>, list: &str, value: &[u8], count_max: u32) {
    let next = format!("{list}next");
    let known = state.replica.cluster.get(&next);
    let number = known.and_then(|value| value.first_chunk::<8>());
    let number = number.map_or(1, |number| u64::from_le_bytes(*number));
    let key = format!("{list}{}", number % u64::from(count_max.max(1)));
    let value = [number.to_le_bytes().as_slice(), value].concat();
    write_cluster_key(state, key, value.into());
    let number = Bytes::copy_from_slice(&(number + 1).to_le_bytes());
    write_cluster_key(state, next, number);
}

/// Adds or removes system accounts.
fn change_system_accounts(state: &mut ApplyContext<'_>, add: bool, uids: Vec<Name>) {
    for uid in uids {
        let value = if add { Bytes::from_static(b"1") } else { Bytes::new() };
        let key = system_account_key(&uid);
        if state.replica.cluster.contains_key(&key) != add {
            write_cluster_key(state, key, value);
        }
    }
    state.output.session_updates.system_account_changes += 1;
}
