//! The channels' histories.

use std::collections::BTreeMap;

use jindou_core::model::message::flag;

use super::{
    nodes::{Nodes, Shard, shard_count},
    replicas::{Layout, Log, describe_losses},
    rows::{self, Row, channel_hash, hash},
    slots::Metadata,
};
use crate::{
    client::Result,
    model::{Channel, Header, HistoryState, Message},
    parallel::Workers,
};

const LAYOUT: Layout = Layout {
    stage: "comparing messages",
    entries: rows::table(1),
    reached: [1, 1, 4, 0],
    records_last: true,
    stored_ms: |_| None,
    identity: |row| (1..=12).all(|column| row.bytes(column).is_some()).then(|| row.number(4))?,
};
const PAGE_SIZE_MAX: usize = 2 << 20;
/// A history ends before a longer gap, which would take too many placeholders.
const GAP_SIZE_MAX: u64 = 10_000_000;

/// Each channel's hash and chosen replicas.
#[derive(Default)]
pub(super) struct Messages(BTreeMap<Channel, (u64, Log)>);

impl Messages {
    /// Adds the histories' ends to the snapshot, and their losses to the findings.
    pub(super) fn find(
        nodes: &Nodes,
        names: &BTreeMap<u64, Channel>,
        metadata: &mut Metadata,
        workers: &Workers,
    ) -> Result<Self> {
        let mut found = Self::default();
        let Metadata { replay, placements, findings, .. } = metadata;
        for (hash, log) in LAYOUT.survey(&nodes.tables, workers)? {
            let channel =
                names.get(&hash).cloned().or_else(|| stored_name(&nodes.tables, hash, &log));
            let Some(channel) = channel.filter(|channel| !found.0.contains_key(channel)) else {
                findings.miss(format!(
                    "channel {hash:016x}: its name is lost, so its {} messages are left out",
                    log.last
                ));
                continue;
            };
            if !replay.accept_channel(&channel) {
                continue;
            }
            findings.missing.extend(describe_losses(
                &log,
                &nodes.tables,
                "messages",
                &channel.to_string(),
            ));
            if !placements.contains_key(&channel) {
                findings
                    .miss(format!("{channel}: it has messages, but its slot's log has lost it"));
            }
            let mut last_seq = log.last;
            for (first, last) in log.gaps() {
                if first == 1 {
                    let state = HistoryState { floor: last, ..HistoryState::default() };
                    replay.snapshot.histories.insert(channel.clone(), state);
                } else if last - first >= GAP_SIZE_MAX {
                    last_seq = first - 1;
                    findings.miss(format!("{channel}: the messages after {last_seq} are left out"));
                    break;
                }
            }
            replay.snapshot.last_seqs.insert(channel.clone(), last_seq);
            found.0.insert(channel, (hash, log));
        }
        for (channel, row) in replay.snapshot.users.values().flat_map(|user| &user.conversations) {
            let last_seq = replay.snapshot.last_seq(channel);
            // Seqs have 32 bits, so a higher position has underflowed.
            if (last_seq + 1..1 << 32).contains(&row.read_to.max(row.deleted_to)) {
                findings.miss(format!(
                    "{channel}: users have read messages after {last_seq}, which no replica has"
                ));
            }
        }
        // Reads also place a channel, so one without messages proves no loss.
        let count = shard_count(&nodes.tables) as u64;
        for (channel, replicas) in
            metadata.placements.iter().filter(|(it, _)| !found.0.contains_key(it))
        {
            let hash = channel_hash(channel);
            let number = usize::try_from(hash % count).unwrap_or(0);
            let mut lacking = LAYOUT.lacking(&nodes.tables, number, hash);
            lacking.retain(|node| !metadata.predates(*node, channel));
            if metadata.may_hide(nodes, replicas, lacking) {
                metadata.findings.miss(format!(
                    "{channel}: it may have messages, but no directory is known to be an intact, current replica (nodes {replicas:?})"
                ));
            }
        }
        Ok(found)
    }

    /// Reads up to `count` messages. Deleted placeholders stand in for lost ones, so that later
    /// messages keep their seqs. `None` if the files have changed.
    pub(super) fn read(
        &self,
        tables: &[Shard],
        channel: &Channel,
        first: u64,
        count: u64,
    ) -> Option<Vec<Message>> {
        let (hash, log) = self.0.get(channel)?;
        let seqs = first..first.saturating_add(count).min(log.last + 1);
        let Some(run) = log.run_from(first) else {
            // Retention needs ascending timestamps.
            let timestamp = match log.runs.iter().rfind(|run| run.last < first) {
                Some(before) => self.read(tables, channel, before.last, 1)?.pop()?.timestamp,
                None => 0,
            };
            let lost = seqs.take_while(|seq| log.run_from(*seq).is_none());
            return Some(lost.map(|seq| Message::lost(seq, timestamp)).collect());
        };
        let (mut rows, mut page, mut size) = (LAYOUT.read(tables, *hash, run)?, Vec::new(), 0);
        for _ in seqs.take_while(|seq| *seq <= run.last) {
            size += page.push_mut(message(rows.next()?)?).size();
            if size >= PAGE_SIZE_MAX {
                break;
            }
        }
        Some(page)
    }
}

/// The channel that a history's first message names, if it has this hash.
fn stored_name(tables: &[Shard], expected: u64, log: &Log) -> Option<Channel> {
    let mut rows = LAYOUT.read(tables, expected, *log.runs.first()?)?;
    let row = rows.next()?;
    let channel = row.channel(8)?;
    let key = [row.bytes(8)?, format!("-{}", channel.kind).as_bytes()].concat();
    (hash(key) == expected).then_some(channel)
}

fn message(row: &Row) -> Option<Message> {
    let text = |column| Some(String::from_utf8_lossy(row.bytes(column)?).into_owned());
    let flags: u8 = row.number(1)?;
    let [red_dot, sync_once] =
        [flag::RED_DOT, flag::SYNC_ONCE].map(|bit| u8::from(flags & bit != 0));
    Some(Message {
        header: Header { red_dot, sync_once },
        setting: row.number(2)?,
        expire: row.number(3)?,
        message_id: row.number(4)?,
        message_seq: row.ids().1,
        client_msg_no: text(6)?,
        timestamp: row.number(7)?,
        topic: text(10)?,
        from_uid: text(11)?,
        payload: Some(base64_simd::STANDARD.encode_to_string(row.bytes(12)?)),
        ..Message::default()
    })
}
