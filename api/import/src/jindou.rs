//! Reads a Jindou cluster: the target, or a source, which provides everything except tokens.

use std::sync::{Arc, Mutex};

use jindou_core::{
    model::{content_epoch::merge, id::Name, seq_gaps::SeqGaps},
    release::PREVIOUS,
};
use serde::Deserialize;
use serde_json::json;

use super::{
    client::{ImportError, Result, RetryingClient},
    guard::Checkpoint,
    model::{
        Channel, ChannelState, Conversation, Device, HistoryState, Keys, List, Message, Snapshot,
        Substream,
    },
    parallel::{Workers, batches, lock},
    source::{Positions, Source, SourceState, read_by_stored_id},
};

/// The approximate number of rows in a response. Each key counts as [`ROWS_PER_KEY`].
const ROWS_PER_READ: usize = 20_000;
const ROWS_PER_KEY: usize = 100;

/// The key of a Jindou cluster's position. No slot of v2.2.5 has this number.
const ORIGIN_KEY: u32 = u32::MAX;

pub(super) struct Jindou {
    pub(super) api: RetryingClient,
    /// Of the last read as a source.
    positions: Positions,
}

impl Jindou {
    pub(super) fn new(api: RetryingClient) -> Self {
        Self { api, positions: Positions::new() }
    }

    /// Whether a server has the routes that this reader needs.
    pub(super) fn detect(api: &RetryingClient) -> Result<bool> {
        api.has_route("/migrate/checkpoint/read")
    }

    pub(super) fn checkpoint(&self) -> Result<Option<Checkpoint>> {
        self.api.post("/migrate/checkpoint/read", &json!({}))
    }

    /// Reads everything. `source` determines the size of requests.
    pub(super) fn snapshot(&self, source: &Snapshot, workers: &Workers) -> Result<Snapshot> {
        let (keys, _) = self.keys(workers)?;
        let mut snapshot = Snapshot::default();
        self.refresh(&mut snapshot, keys, source, workers)?;
        Ok(snapshot)
    }

    fn keys(&self, workers: &Workers) -> Result<(Keys, Positions)> {
        #[derive(Deserialize)]
        struct Part {
            part_count: u32,
            origin: Option<(u64, String)>,
            #[serde(flatten)]
            keys: Keys,
        }

        let read = |part: u32| self.api.post::<Part>("/migrate/keys/read", &json!({"part": part}));
        let Part { part_count, origin, keys } = read(0)?;
        let origin = origin.ok_or_else(|| {
            ImportError::Request(format!(
                "a Jindou server is too old: upgrade it to {}",
                PREVIOUS.name
            ))
        })?;
        let keys = Mutex::new(keys);
        workers.map(1..part_count, |part| {
            let (part, mut keys) = (read(part)?.keys, lock(&keys));
            keys.uids.extend(part.uids);
            keys.channels.extend(part.channels);
            Ok(())
        })?;
        let positions = Positions::from([(ORIGIN_KEY, origin)]);
        Ok((std::mem::take(&mut lock(&keys)), positions))
    }

    /// Rereads the system accounts and `keys`. Users and channels without data are left out, so
    /// that equal data gives equal snapshots. `expected` determines the size of requests.
    pub(super) fn refresh(
        &self,
        snapshot: &mut Snapshot,
        keys: Keys,
        expected: &Snapshot,
        workers: &Workers,
    ) -> Result<()> {
        snapshot.system_accounts = self.api.get("/user/systemuids")?;
        let (uids, channels) = (Vec::from_iter(keys.uids), Vec::from_iter(keys.channels));
        let stage = workers.progress.stage("reading rows", (uids.len() + channels.len()) as u64);
        let snapshot = Mutex::new(snapshot);
        let rows = |uid: &Name| {
            ROWS_PER_KEY + expected.users.get(uid).map_or(0, |user| user.conversations.len())
        };
        workers.map(batches(&uids, ROWS_PER_READ, rows), |uids| {
            self.read_users(uids, &snapshot).map(|()| stage.add(uids.len() as u64))
        })?;
        let rows = |channel: &Channel| {
            let lists = expected.channels.get(channel).map(|c| List::ALL.map(|l| c.list(l).len()));
            ROWS_PER_KEY + lists.iter().flatten().sum::<usize>()
        };
        workers.map(batches(&channels, ROWS_PER_READ, rows), |channels| {
            self.read_channels(channels, &snapshot).map(|()| stage.add(channels.len() as u64))
        })?;
        Ok(())
    }

    fn read_users(&self, uids: &[Name], snapshot: &Mutex<&mut Snapshot>) -> Result<()> {
        #[derive(Deserialize)]
        struct DeviceRow {
            uid: Name,
            device_flag: u8,
            device_level: u8,
            token_digest: u64,
        }

        #[derive(Deserialize)]
        struct ConversationRow {
            uid: Name,
            channel_id: Name,
            channel_type: u8,
            readed_to_msg_seq: u64,
            deleted_to_msg_seq: u64,
            created_at: i64,
            updated_at: i64,
        }

        let body = json!({"uids": uids});
        let devices: Vec<DeviceRow> = self.api.post("/migrate/devices/read", &body)?;
        let rows: Vec<ConversationRow> = self.api.post("/migrate/conversations/read", &body)?;
        let mut snapshot = lock(snapshot);
        for uid in uids {
            snapshot.users.remove(uid);
        }
        for DeviceRow { uid, device_flag, device_level: level, token_digest } in devices {
            let device = Device { level, token_digest, token: String::new() };
            snapshot.user_mut(&uid).devices.insert(device_flag, device);
        }
        for row in rows {
            let conversation = Conversation {
                read_to: row.readed_to_msg_seq,
                deleted_to: row.deleted_to_msg_seq,
                created_ms: row.created_at.saturating_mul(1000),
                updated_ms: row.updated_at.saturating_mul(1000),
            };
            let channel = Channel { id: row.channel_id, kind: row.channel_type };
            snapshot.user_mut(&row.uid).conversations.insert(channel, conversation);
        }
        Ok(())
    }

    fn read_channels(&self, channels: &[Channel], snapshot: &Mutex<&mut Snapshot>) -> Result<()> {
        #[derive(Deserialize)]
        struct ChannelRow {
            last_message_seq: u64,
            changes: Option<HistoryState>,
            #[serde(default)]
            seq_gaps: Vec<(u64, u64)>,
            #[serde(default)]
            content_epoch: u64,
            #[serde(flatten)]
            state: ChannelState,
        }

        let rows: Vec<ChannelRow> =
            self.api.post("/migrate/channels/read", &json!({"channels": channels}))?;
        if rows.len() != channels.len() {
            return Err(ImportError::Request("/migrate/channels/read omitted channels".to_owned()));
        }
        let mut snapshot = lock(snapshot);
        for (channel, row) in channels.iter().zip(rows) {
            if row.last_message_seq > 0 {
                snapshot.last_seqs.insert(channel.clone(), row.last_message_seq);
            }
            snapshot.content_epoch = merge(snapshot.content_epoch, row.content_epoch);
            let gaps = SeqGaps::new(row.seq_gaps).unwrap_or_default();
            if let Some(history) = row.changes {
                // A floor inside a gap trims the same messages as the seq before the gap.
                let floor = gaps.seq_at(gaps.ordinal(history.floor));
                snapshot.histories.insert(channel.clone(), HistoryState { floor, ..history });
            }
            if !gaps.is_empty() {
                snapshot.gaps.insert(channel.clone(), gaps);
            }
            if row.state == ChannelState::default() {
                snapshot.channels.remove(channel);
            } else {
                snapshot.channels.insert(channel.clone(), Arc::new(row.state));
            }
        }
        Ok(())
    }
}

impl Source for Jindou {
    fn read(&mut self, workers: &Workers) -> Result<SourceState> {
        let (keys, positions) = self.keys(workers)?;
        let mut state = SourceState { positions, ..SourceState::default() };
        self.refresh(&mut state.snapshot, keys, &Snapshot::default(), workers)?;
        let viewed = state.snapshot.histories.iter().filter(|(_, it)| it.has_user_views);
        state.omitted.extend(viewed.map(|(channel, _)| format!("per-user deletions in {channel}")));
        self.positions.clone_from(&state.positions);
        Ok(state)
    }

    fn contains(&self, positions: &Positions) -> Result<bool> {
        Ok(positions.is_empty() || *positions == self.positions)
    }

    fn revised_seqs(&self, channel: &Channel, mut after: u64) -> Result<Vec<u64>> {
        #[derive(Deserialize)]
        struct Page {
            seqs: Vec<u64>,
            next: u64,
            more: bool,
        }

        let mut seqs = Vec::new();
        loop {
            let body =
                json!({"channel_id": channel.id, "channel_type": channel.kind, "after": after});
            let page: Page = self.api.post("/migrate/changes/read", &body)?;
            seqs.extend(page.seqs);
            if !page.more {
                return Ok(seqs);
            }
            after = page.next;
        }
    }

    fn messages(&self, channel: &Channel, first: u64, count: u64) -> Result<Vec<Message>> {
        read_by_stored_id(&self.api, channel, first, count)
    }

    fn substreams(&self, channel: &Channel, message: &Message) -> Result<Vec<Substream>> {
        let body = json!({
            "channel_id": channel.id, "channel_type": channel.kind,
            "client_msg_no": message.client_msg_no,
        });
        self.api.post("/migrate/stream/read", &body)
    }
}
