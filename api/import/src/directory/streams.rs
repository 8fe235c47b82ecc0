//! Streams: the newest stored state of each substream, and the logged events that it lacks.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::value::RawValue;

use super::{
    nodes::Shard,
    rows::{self, Prefix, Row, hash},
};
use crate::{
    model::{Channel, Substream},
    wukongim::streams::status_after,
};

const STATES: Prefix = rows::table(0x19);

/// A logged event, or a stored state, which describes its last event.
#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct Event {
    channel_id: String,
    channel_type: u8,
    client_msg_no: String,
    event_key: String,
    last_msg_event_seq: u64,
    #[serde(alias = "last_event_id")]
    event_id: String,
    #[serde(alias = "last_event_type")]
    event_type: String,
    #[serde(alias = "last_visibility")]
    visibility: String,
    #[serde(alias = "last_occurred_at")]
    occurred_at: i64,
    /// Base64.
    #[serde(alias = "snapshot_payload")]
    payload: String,
    end_reason: u8,
    error: String,
}

impl Event {
    fn of(row: &Row) -> Option<Self> {
        serde_json::from_slice(row.bytes(0)?).ok()
    }

    pub(super) fn stream(&self) -> (Channel, String) {
        let channel = Channel { id: self.channel_id.trim().into(), kind: self.channel_type };
        (channel, self.client_msg_no.trim().to_owned())
    }

    fn key(&self) -> &str {
        Some(self.event_key.trim()).filter(|key| !key.is_empty()).unwrap_or("main")
    }

    fn into_substream(self) -> Substream {
        let payload = base64_simd::STANDARD.decode_to_vec(&self.payload).unwrap_or_default();
        Substream {
            event_key: self.key().to_owned(),
            status: status_after(&self.event_type).to_owned(),
            msg_event_seq: self.last_msg_event_seq,
            event_id: self.event_id.trim().to_owned(),
            event_type: self.event_type,
            visibility: self.visibility,
            occurred_at: self.occurred_at,
            end_reason: self.end_reason,
            error: self.error,
            snapshot: String::from_utf8_lossy(&payload).into_owned(),
        }
    }
}

/// Where a substream's newest state is. Texts are hashed, to keep this small.
struct Stored {
    key: u64,
    shard: usize,
    seq: u64,
    /// `None` once the substream has ended.
    event_id: Option<u64>,
}

#[derive(Default)]
struct Stream {
    stored: Vec<Stored>,
    unapplied: Vec<Event>,
}

#[derive(Default)]
pub(super) struct Streams(BTreeMap<(Channel, String), Stream>);

impl Streams {
    pub(super) fn find(tables: &[Shard]) -> Self {
        let mut streams = Self::default();
        for (shard, Shard { db, .. }) in tables.iter().enumerate() {
            rows::for_each(db, rows::span(STATES, &[], &[]), |row| {
                let Some(state) = Event::of(row) else { return };
                let (key, seq) = (hash(state.key()), state.last_msg_event_seq);
                let event_id =
                    (status_after(&state.event_type) == "open").then(|| hash(&state.event_id));
                let stored = &mut streams.0.entry(state.stream()).or_default().stored;
                if !stored.iter().any(|it| it.key == key && it.seq >= seq) {
                    stored.retain(|it| it.key != key);
                    stored.push(Stored { key, shard, seq, event_id });
                }
            });
        }
        streams
    }

    /// Takes the logged events in order.
    pub(super) fn add(&mut self, mut event: Event, proposed_ms: i64) {
        if event.occurred_at == 0 {
            event.occurred_at = proposed_ms;
        }
        let Stream { stored, unapplied } = self.0.entry(event.stream()).or_default();
        match stored.iter().find(|it| it.key == hash(event.key())).map(|it| it.event_id) {
            Some(None) => {}
            Some(Some(id)) if id == hash(event.event_id.trim()) => {
                unapplied.retain(|earlier| earlier.key() != event.key());
            }
            _ => unapplied.push(event),
        }
    }

    pub(super) fn names(&self) -> BTreeSet<(Channel, String)> {
        self.0.keys().cloned().collect()
    }

    /// `None` if a state can no longer be read.
    pub(super) fn read(
        &self,
        tables: &[Shard],
        channel: &Channel,
        number: &str,
    ) -> Option<Vec<Substream>> {
        let Some(stream) = self.0.get(&(channel.clone(), number.to_owned())) else {
            return Some(Vec::new());
        };
        let ids = [hash(format!("{}:{}", channel.id, channel.kind)), hash(number)];
        let mut all = Vec::new();
        for shard in BTreeSet::from_iter(stream.stored.iter().map(|it| it.shard)) {
            let is_newest = |state: &Event| {
                stream.stored.iter().any(|it| (it.shard, it.key) == (shard, hash(state.key())))
            };
            rows::for_each(&tables.get(shard)?.db, rows::span(STATES, &ids, &ids), |row| {
                all.extend(Event::of(row).filter(is_newest).map(Event::into_substream));
            });
        }
        (all.len() == stream.stored.len()).then_some(())?;
        stream.unapplied.iter().for_each(|event| apply(&mut all, event.clone().into_substream()));
        Some(all)
    }
}

/// Applies an event, whose payload is in `snapshot`. Deltas are never logged.
fn apply(all: &mut Vec<Substream>, mut new: Substream) {
    new.msg_event_seq = all.iter().map(|it| it.msg_event_seq).fold(0, u64::max).saturating_add(1);
    let old = all.iter_mut().find(|old| old.event_key == new.event_key);
    if old.as_ref().is_some_and(|old| old.status != "open" || old.event_id == new.event_id) {
        return;
    }
    let kept = old.as_ref().map(|old| old.snapshot.clone()).unwrap_or_default();
    let payload = std::mem::replace(&mut new.snapshot, kept);
    let fields: BTreeMap<String, &RawValue> = serde_json::from_str(&payload).unwrap_or_default();
    let field = |name: &str| fields.get(name).map_or("", |value| value.get());
    let snapshot = match new.event_type.as_str() {
        "stream.snapshot" => &payload,
        "stream.close" => {
            new.end_reason = field("end_reason").trim_matches('"').parse().unwrap_or(0);
            field("snapshot")
        }
        "stream.error" => {
            new.error = serde_json::from_str(field("error")).unwrap_or_default();
            field("snapshot")
        }
        "stream.cancel" => field("snapshot"),
        _ => "",
    };
    if !snapshot.is_empty() {
        snapshot.clone_into(&mut new.snapshot);
    }
    match old {
        Some(old) => *old = new,
        None => all.push(new),
    }
}
