//! Finds the removals that the slot logs have lost. A node has removed a row if its tables are
//! complete and have got past the row's last change, but lack the row.

use super::{
    nodes::Nodes,
    rows::channel_hash,
    slots::{Metadata, row_of},
    tables,
    versions::{self, Key, Version},
};
use crate::{
    model::List,
    wukongim::replay::commands::{Command, Edit},
};

impl Metadata {
    fn lacks(&self, node: usize, version: &Version) -> bool {
        version.holders >> node & 1 == 0 && self.has_passed(node, version)
    }

    /// Whether a node's tables have got past a row's last change.
    fn has_passed(&self, node: usize, &Version { slot, last, .. }: &Version) -> bool {
        let own = self.reached.get(&(node, slot)).copied().unwrap_or_default();
        // A crash can interrupt a batch of entries, which are not applied in order.
        let is_pending = own.knows_end && (own.recorded + 1..=own.last).contains(&last.index);
        (last.clock_ms > 0 && self.versions.marks.get(&(node, slot)) >= Some(&last) && !is_pending)
            || ((1..=own.recorded).contains(&last.index) && !own.knows_end)
    }

    /// Whether a node has applied a row that no table has.
    fn is_lost(&self, nodes: &Nodes, version: &Version) -> bool {
        let mut logs = (0..nodes.count).filter_map(|node| self.reached.get(&(node, version.slot)));
        version.holders == 0 && logs.any(|log| log.recorded >= version.last.index)
    }
}

/// Returns the number of applied rows that no table has, and that are kept.
pub(super) fn apply(nodes: &Nodes, metadata: &mut Metadata, has_unlogged_rows: bool) -> usize {
    let (versions, snapshot) = (&metadata.versions, &metadata.replay.snapshot);
    let permanent = || versions.all().filter(|version| version.is_permanent);
    let is_complete = |node: &usize| {
        tables::are_intact(nodes, *node) && !permanent().any(|it| metadata.lacks(*node, it))
    };
    let witnesses = Vec::from_iter((0..nodes.count).filter(is_complete));
    let mut lost_count = permanent().filter(|it| metadata.is_lost(nodes, it)).count();
    let mut is_removed = |key: Key<'_>| {
        let version = versions.get(key).unwrap_or_default();
        let is_removed = witnesses.iter().any(|node| metadata.lacks(*node, &version));
        lost_count += usize::from(!is_removed && metadata.is_lost(nodes, &version));
        is_removed
    };
    let mut removals = Vec::new();
    for uid in snapshot.system_accounts.iter().filter(|uid| is_removed(Key::SystemAccount(uid))) {
        removals.push(Command::ChangeSystemAccounts(Edit::Remove, vec![uid.clone()]));
    }
    for (channel, state) in &snapshot.channels {
        let hash = channel_hash(channel);
        for list in List::ALL {
            for uid in
                state.list(list).iter().filter(|uid| is_removed(Key::Listed(hash, list, Some(uid))))
            {
                removals.push(Command::ChangeList(
                    channel.clone(),
                    list,
                    Edit::Remove,
                    vec![uid.clone()],
                ));
            }
        }
    }
    // WuKongIM reorders changes to conversations, so a sound log takes precedence, as in a live import.
    let are_logs_sound = !has_unlogged_rows && removals.is_empty();
    for (uid, user) in &snapshot.users {
        for channel in user.conversations.keys() {
            let version = versions.get(Key::Conversation(uid, channel)).unwrap_or_default();
            let is_sound = |node| {
                are_logs_sound
                    && metadata.reached.get(&(node, version.slot)).is_some_and(|log| log.knows_end)
            };
            if witnesses.iter().any(|node| metadata.lacks(*node, &version) && !is_sound(*node)) {
                removals.push(Command::DeleteConversations(uid.clone(), vec![channel.clone()]));
            }
        }
    }
    for command in removals {
        for row in versions::keys(&command).into_iter().filter_map(|key| row_of(key, &command)) {
            metadata.findings.miss(format!(
                "{row} is left out: the newest tables lack it, but no log has its removal"
            ));
        }
        metadata.apply(0, command);
    }
    lost_count
}
