//! Stores tokens as digests, and migrates those that earlier releases stored
//! (docs/develop/authentication.md#stored-tokens).

use super::{
    table::{Incoming, commands, requests},
    uids_size,
};
use crate::{
    entry::Command,
    model::{
        id::{Name, RaftGroupId},
        import::Import,
        row::Read,
        scan::{Scan, ScanPage, ScanRows},
        token,
    },
    release::format,
    request::{Failure, Reply},
    shard::{
        Shard,
        replica::{Replica, RowKey},
        routing::Caller,
    },
};

/// Exists in a Raft group whose migration has finished, if it had enough devices to need a record.
const MIGRATED_KEY: &str = "token_digests";

requests! {
    DigestTokens { raft_group, uids } => {
        format: format::RELEASE_0_6,
        size: uids_size(uids),
        adds_data: true,
        serve: |shard, Incoming { caller, .. }| shard.propose_digests(caller, raft_group, uids),
    }
}

commands! {
    DigestTokens { uids } => {
        format: format::RELEASE_0_6,
        size: 96 + uids_size(uids),
        users_changed: uids.len(),
        reads: |need| uids.iter().for_each(|uid| need(RowKey::User(uid))),
        apply: |state| {
            for uid in &uids {
                state.cache.change_user(uid, |user| user.digest_tokens(&mut state.output.rows));
            }
        },
    }
}

fn is_migrated(replica: &Replica) -> bool {
    replica.cluster_keys(MIGRATED_KEY).next().is_some()
}

fn has_plain_token(command: &Command) -> bool {
    if let Command::Import(import) = command {
        return matches!(&**import, Import::Device { token, .. } if token::is_plain(token));
    }
    matches!(command, Command::SetToken { token, .. } if token::is_plain(token))
}

impl Shard {
    /// The form in which a new token is stored. 0.5.0 cannot check a digest.
    pub(super) fn token_to_store(&self, uid: &str, token: String) -> String {
        // A new leader may not yet have learned the format that its predecessor used.
        let is_enabled = self.ctx.format >= format::RELEASE_0_6
            || self.replicas.get(self.ctx.raft_group_of(uid)).is_some_and(is_migrated);
        if is_enabled { token::digest(uid, &token) } else { token }
    }

    pub(super) fn scan_plain_tokens(&mut self, caller: Caller, scan: Box<Scan>) {
        let Some(replica) = self.leased(caller, scan.raft_group) else { return };
        if is_migrated(replica) {
            let page = ScanPage { rows: ScanRows::Devices(Vec::new()), next: None };
            self.ctx.reply(caller, Reply::Scanned(Box::new(page)));
        } else if replica.commands_in_flight().any(has_plain_token) {
            // The scan would miss it. The requester retries.
            self.ctx.reply(caller, Reply::Failed(Failure::NoLeader));
        } else {
            self.read_for(caller, scan.raft_group, Read::Scan(scan));
        }
    }

    fn propose_digests(&mut self, caller: Caller, raft_group: RaftGroupId, uids: Vec<Name>) {
        let command = match uids.is_empty() {
            true => Command::SetClusterKey { key: MIGRATED_KEY.into(), value: vec![1] },
            false => Command::DigestTokens { uids },
        };
        self.replicas.propose_for(&mut self.ctx, caller, raft_group, vec![command]);
    }
}
