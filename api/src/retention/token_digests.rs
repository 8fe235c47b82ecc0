//! Replaces the plain tokens that releases up to 0.5.0 stored, also in a restored backup.

use std::collections::BTreeSet;

use jindou_core::{
    model::{
        id::RaftGroupId,
        scan::{Scan, ScanPage, ScanQuery, ScanRows},
    },
    request::{Reply, Request, Target},
};

use super::job::Job;

/// The devices that one entry changes.
const PAGE_COUNT_MAX: usize = 256;

/// Migrates each Raft group once, when this shard first leads it.
pub(super) async fn run(job: Job<'_>) {
    let mut migrated = BTreeSet::new();
    loop {
        job.idle().await;
        for (raft_group, _) in job.led_groups().await.unwrap_or_default() {
            if migrated.contains(&raft_group) {
                continue;
            }
            // It fails until an upgrade from 0.5.0 has finished.
            if migrate(job, raft_group).await.is_none() {
                break;
            }
            migrated.insert(raft_group);
        }
    }
}

async fn migrate(job: Job<'_>, raft_group: RaftGroupId) -> Option<()> {
    let request = |request| job.api.node.request(Target::RaftGroup(raft_group), request);
    let digest = async |uids| {
        (request(Request::DigestTokens { raft_group, uids }).await == Reply::Done).then_some(())
    };
    let mut after = None;
    loop {
        let (started_ms, is_first) = (job.now_ms(), after.is_none());
        let scan =
            Scan { raft_group, query: ScanQuery::PlainTokens, after, count_max: PAGE_COUNT_MAX };
        let Reply::Scanned(page) = request(Request::Scan(Box::new(scan))).await else {
            return None;
        };
        let ScanPage { rows: ScanRows::Devices(devices), next } = *page else { return None };
        // A single page is cheaper to read again than to record.
        if is_first && devices.is_empty() && next.is_none() {
            return Some(());
        }
        if !devices.is_empty() {
            digest(devices.into_iter().map(|device| device.uid).collect()).await?;
        }
        if next.is_none() {
            return digest(Vec::new()).await;
        }
        after = next;
        job.pace(started_ms).await;
    }
}
