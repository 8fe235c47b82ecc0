//! The content of the registry's keys, and the choice of what to evict.
//!
//! Keys are numbered and reused, because a deleted key leaves a row. A write is conditional only on
//! the keys that it changes, so every allocation and eviction also changes the [`Header`].

use std::collections::BTreeMap;

use jindou_core::model::{
    channel_info::kind,
    demo::KEY_PREFIX,
    id::{ChannelId, Name},
};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::{
    cluster::metadata_keys::{Keys, Writes},
    demo::limits::{ACCOUNTS_MAX, CHANNELS_MAX, EVICTION_BURST, EVICTION_INTERVAL_MS, limited},
    protocol::response::ApiError,
};

/// What a key is used for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::demo) enum Subject {
    Account(Name),
    /// The stored ID and the type.
    Channel(Name, u8),
}

impl From<ChannelId> for Subject {
    fn from(channel: ChannelId) -> Self {
        Self::Channel(channel.id, channel.kind)
    }
}

impl Subject {
    /// The keys that it may use.
    fn keys(&self) -> impl Iterator<Item = String> + use<> {
        let (name, count) = match self {
            Self::Account(_) => ("account", ACCOUNTS_MAX),
            Self::Channel(..) => ("channel", CHANNELS_MAX),
        };
        (0..count).map(move |number| format!("{KEY_PREFIX}{name}/{number}"))
    }

    /// An account takes its person chats with it, or the name's next owner would read them.
    fn is_evicted_with(&self, victim: &Self) -> bool {
        self == victim
            || matches!((self, victim), (Self::Channel(id, kind::PERSON), Self::Account(uid))
                if id.split('@').any(|party| party == &**uid))
    }
}

/// Why a subject needs a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::demo) enum Purpose {
    Login,
    /// A user opens a chat, which needs the user's account and the channel.
    Open,
    /// Another user writes to the name or invites it. That does not postpone its eviction, or one
    /// account could keep all others but its victim's fresh.
    Address,
}

/// Recognizes an account's password.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::demo) struct Verifier {
    pub(in crate::demo) salt: String,
    /// The digest of the token.
    pub(in crate::demo) digest: String,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Record {
    subject: Subject,
    /// In Unix ms.
    used_ms: i64,
    /// `None` for a channel, and for a name that nobody has claimed.
    verifier: Option<Verifier>,
    /// Whether its data is being deleted.
    is_evicted: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Header {
    version: u64,
    /// When logins have a whole burst of evictions again, in Unix ms.
    logins_refilled_ms: i64,
    /// The same for opening chats, which must not use up the evictions that newcomers need.
    opens_refilled_ms: i64,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Admission<T> {
    Admitted(T),
    /// Delete the data of these, [free](Slots::free) them, and try again.
    AfterEvicting(Vec<Subject>),
}

/// The registry as it was read, and the writes that follow from it.
pub(super) struct Slots {
    header: Header,
    records: BTreeMap<String, Record>,
    writes: Writes,
    now_ms: i64,
}

fn header_key() -> String {
    format!("{KEY_PREFIX}header")
}

impl Slots {
    /// A key that cannot be decoded counts as free.
    pub(super) fn decode(keys: &Keys, now_ms: i64) -> Self {
        let header = keys.get(&header_key()).and_then(|value| serde_json::from_slice(value).ok());
        let records = keys
            .iter()
            .filter_map(|(key, value)| Some((key.clone(), serde_json::from_slice(value).ok()?)));
        Self {
            header: header.unwrap_or_default(),
            records: records.collect(),
            writes: Vec::new(),
            now_ms,
        }
    }

    pub(super) fn into_writes(self) -> Writes {
        self.writes
    }

    fn find(&self, subject: &Subject) -> Option<(String, Record)> {
        let found = self.records.iter().find(|(_, record)| record.subject == *subject);
        found.map(|(key, record)| (key.clone(), record.clone()))
    }

    fn put(&mut self, key: String, record: &Record) {
        self.writes.push((key, json!(record).to_string().into()));
    }

    fn advance_header(&mut self) {
        self.header.version = self.header.version.wrapping_add(1);
        self.writes.push((header_key(), json!(self.header).to_string().into()));
    }

    pub(super) fn touch(&mut self, subject: &Subject) {
        if let Some((key, record)) = self.find(subject).filter(|(_, record)| !record.is_evicted) {
            self.put(key, &Record { used_ms: self.now_ms, ..record });
        }
    }

    /// Ends an eviction, unless another request has.
    pub(super) fn free(&mut self, subject: &Subject) {
        if let Some((key, _)) = self.find(subject).filter(|(_, record)| record.is_evicted) {
            self.writes.push((key, Vec::new()));
        }
    }

    pub(super) fn admit<T>(
        &mut self,
        subject: &Subject,
        purpose: Purpose,
        check: impl Fn(&mut Option<Verifier>) -> Result<T, ApiError>,
    ) -> Result<Admission<T>, ApiError> {
        let (key, mut verifier) = match self.find(subject).filter(|(_, record)| !record.is_evicted)
        {
            Some((_, mut record)) if purpose == Purpose::Address => {
                return check(&mut record.verifier).map(Admission::Admitted);
            }
            Some((key, record)) => (key, record.verifier),
            None => {
                let evicted = self.records.values().filter(|record| record.is_evicted);
                let pending: Vec<Subject> = evicted.map(|record| record.subject.clone()).collect();
                if !pending.is_empty() {
                    return Ok(Admission::AfterEvicting(pending));
                }
                let Some(key) = subject.keys().find(|key| !self.records.contains_key(key)) else {
                    return self.evict_for(subject, purpose).map(Admission::AfterEvicting);
                };
                self.advance_header();
                (key, None)
            }
        };
        let value = check(&mut verifier)?;
        let (subject, used_ms) = (subject.clone(), self.now_ms);
        self.put(key, &Record { subject, used_ms, verifier, is_evicted: false });
        Ok(Admission::Admitted(value))
    }

    /// Marks the longest-idle holder of the subject's keys as evicted.
    fn evict_for(&mut self, subject: &Subject, purpose: Purpose) -> Result<Vec<Subject>, ApiError> {
        self.charge_eviction(purpose)?;
        let holders = subject.keys().filter_map(|key| self.records.get(&key));
        let victim = holders.min_by_key(|record| record.used_ms).ok_or(ApiError::Internal)?;
        let mut evicted = self.records.clone();
        evicted.retain(|_, record| record.subject.is_evicted_with(&victim.subject));
        let subjects = evicted.values().map(|record| record.subject.clone()).collect();
        for (key, record) in evicted {
            self.put(key, &Record { is_evicted: true, ..record });
        }
        self.advance_header();
        Ok(subjects)
    }

    fn charge_eviction(&mut self, purpose: Purpose) -> Result<(), ApiError> {
        let refilled_ms = match purpose {
            Purpose::Login => &mut self.header.logins_refilled_ms,
            Purpose::Open | Purpose::Address => &mut self.header.opens_refilled_ms,
        };
        let burst_ms = EVICTION_BURST * EVICTION_INTERVAL_MS;
        // Only a wrong clock causes a debt far above the burst.
        let debt_ms = Some(refilled_ms.saturating_sub(self.now_ms))
            .filter(|debt_ms| (0..=2 * burst_ms).contains(debt_ms));
        let debt_ms = debt_ms.unwrap_or(0) + EVICTION_INTERVAL_MS;
        if debt_ms > burst_ms {
            return Err(limited("the demo is full, and has replaced too many names recently"));
        }
        *refilled_ms = self.now_ms + debt_ms;
        Ok(())
    }
}
