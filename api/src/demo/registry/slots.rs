//! The content of the registry's keys, and the choice of what to evict.
//!
//! A write is conditional only on the keys that it changes, so every admission and eviction also
//! changes a version key.

use std::collections::{BTreeMap, BTreeSet};

use jindou_core::model::{
    channel_info::kind,
    demo::KEY_PREFIX,
    id::{ChannelId, Name},
};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::{
    backend::ids::read_channel,
    cluster::metadata_keys::{Keys, Writes},
    demo::{
        ids::{self, Account},
        limits::{ACCOUNTS_MAX, CHANNELS_MAX, limited},
    },
    protocol::response::ApiError,
};

/// After this time, an unfinished eviction is assumed to have failed.
pub(super) const EVICTION_MS_MAX: u64 = 60_000;

/// The error of a request whose account or channel was evicted while it ran.
pub(in crate::demo) fn evicted() -> ApiError {
    limited("the demo is full, and has just evicted this account or chat")
}

/// What a slot is used for, with the name that a user has typed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::demo) enum Subject {
    Account(String),
    /// A person chat. The lower account is first.
    Chat(Account, Account),
    Group(String),
    Room(String),
}

impl Subject {
    /// Accounts have their own slots, and all channels share the others.
    fn is_account(&self) -> bool {
        matches!(self, Self::Account(_))
    }

    fn slot_count(&self) -> u8 {
        if self.is_account() { ACCOUNTS_MAX } else { CHANNELS_MAX }
    }

    fn key(&self, number: u8) -> String {
        let pool = if self.is_account() { "account" } else { "channel" };
        format!("{KEY_PREFIX}{pool}/{number}")
    }
}

/// Recognizes an account's password.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::demo) struct Verifier {
    pub(in crate::demo) salt: String,
    /// The digest of the token.
    pub(in crate::demo) digest: String,
}

/// An occupied slot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::demo) struct Record {
    pub(in crate::demo) subject: Subject,
    pub(in crate::demo) number: u8,
    /// `None` for a channel, and for a name that nobody has claimed.
    pub(in crate::demo) verifier: Option<Verifier>,
    /// The account itself, or all that have opened the channel or were added to it.
    users: BTreeSet<Account>,
    /// When it was last used, or when its eviction began, in Unix ms.
    used_ms: i64,
    /// Whether its data is being deleted.
    is_evicted: bool,
}

impl Record {
    /// The stored channel. An account's has its uid as the ID, and holds its bans.
    pub(in crate::demo) fn channel(&self) -> ChannelId {
        match self.subject {
            Subject::Account(_) => ChannelId::new(Account(self.number).uid(), kind::PERSON),
            Subject::Chat(first, second) => read_channel(&first.uid(), &second.uid(), kind::PERSON),
            Subject::Group(_) => ids::group(self.number),
            Subject::Room(_) => ids::room(self.number),
        }
    }

    fn key(&self) -> String {
        self.subject.key(self.number)
    }

    fn account(&self) -> Option<Account> {
        self.subject.is_account().then_some(Account(self.number))
    }

    fn name(&self) -> Option<&String> {
        match &self.subject {
            Subject::Account(name) | Subject::Group(name) | Subject::Room(name) => Some(name),
            Subject::Chat(..) => None,
        }
    }
}

/// What must be deleted before a slot is [freed](Slots::free).
#[derive(Debug, Default)]
pub(super) struct Eviction {
    pub(super) account: Option<Account>,
    /// The evicted channel, or the account's person chats.
    pub(super) closed: Vec<ChannelId>,
    /// The account's groups, and all rooms. They stay open.
    pub(super) left: Vec<ChannelId>,
    marked: Vec<Record>,
}

/// The registry as it was read, and the writes that follow from it.
pub(in crate::demo) struct Slots {
    version: u64,
    records: BTreeMap<String, Record>,
    writes: BTreeMap<String, Vec<u8>>,
    now_ms: i64,
}

fn version_key() -> String {
    format!("{KEY_PREFIX}version")
}

impl Slots {
    /// A key that cannot be decoded counts as free.
    pub(super) fn decode(keys: &Keys, now_ms: i64) -> Self {
        let version = keys.get(&version_key()).and_then(|value| serde_json::from_slice(value).ok());
        let records = keys
            .iter()
            .filter_map(|(key, value)| Some((key.clone(), serde_json::from_slice(value).ok()?)));
        Self {
            version: version.unwrap_or_default(),
            records: records.collect(),
            writes: BTreeMap::new(),
            now_ms,
        }
    }

    pub(super) fn into_writes(self) -> Writes {
        self.writes.into_iter().collect()
    }

    fn live(&self) -> impl Iterator<Item = &Record> {
        self.records.values().filter(|record| !record.is_evicted)
    }

    pub(in crate::demo) fn find(&self, subject: &Subject) -> Option<&Record> {
        self.live().find(|record| record.subject == *subject)
    }

    pub(in crate::demo) fn find_account(&self, account: Account) -> Option<&Record> {
        self.live().find(|record| record.account() == Some(account))
    }

    pub(super) fn is_current(&self, record: &Record) -> bool {
        self.find(&record.subject).is_some_and(|found| found.number == record.number)
    }

    /// The names of a user's channels and of their users, by ID. IDs are easy to guess, so other
    /// names stay hidden.
    pub(in crate::demo) fn names_for(&self, user: Account) -> BTreeMap<Name, String> {
        let own: Vec<&Record> = self.live().filter(|it| it.users.contains(&user)).collect();
        let users: BTreeSet<&Account> = own.iter().flat_map(|record| &record.users).collect();
        let others = self.live().filter(|it| it.account().is_some_and(|it| users.contains(&it)));
        let entry = |record: &Record| Some((record.channel().id, record.name()?.clone()));
        others.chain(own.iter().copied()).filter_map(entry).collect()
    }

    fn put(&mut self, record: Record) {
        self.writes.insert(record.key(), json!(record).to_string().into());
        self.records.insert(record.key(), record);
    }

    fn advance_version(&mut self) {
        self.writes.insert(version_key(), self.version.wrapping_add(1).to_string().into());
    }

    /// Marks an account, and a channel that it has opened, as in use.
    pub(in crate::demo) fn touch(&mut self, user: Account, channel: Option<&ChannelId>) {
        let own = self.live().filter(|record| record.users.contains(&user));
        let used = own.filter(|it| it.subject.is_account() || Some(&it.channel()) == channel);
        for record in used.cloned().collect::<Vec<Record>>() {
            self.put(Record { used_ms: self.now_ms, ..record });
        }
    }

    /// Finds or allocates the subject's slot, and adds `users` to a channel. Returns `None` if all
    /// slots are occupied.
    pub(super) fn admit<T>(
        &mut self,
        subject: &Subject,
        users: &[&Record],
        check: impl Fn(&mut Record) -> Result<T, ApiError>,
    ) -> Result<Option<T>, ApiError> {
        // An eviction that has begun would miss the channel.
        if !users.iter().all(|user| self.is_current(user)) {
            return Err(evicted());
        }
        let Some(mut record) = self.find(subject).cloned().or_else(|| self.new_record(subject))
        else {
            return Ok(None);
        };
        let value = check(&mut record)?;
        match record.account() {
            Some(account) => record.users = [account].into(),
            None => record.users.extend(users.iter().filter_map(|user| user.account())),
        }
        self.put(Record { used_ms: self.now_ms, ..record });
        self.advance_version();
        Ok(Some(value))
    }

    fn new_record(&self, subject: &Subject) -> Option<Record> {
        let is_free = |number: &u8| !self.records.contains_key(&subject.key(*number));
        Some(Record {
            subject: subject.clone(),
            number: (1..=subject.slot_count()).find(is_free)?,
            verifier: None,
            users: BTreeSet::new(),
            used_ms: self.now_ms,
            is_evicted: false,
        })
    }

    /// The longest-idle holder of a slot that the subject could use, other than `users`. Those that
    /// another request is evicting come last.
    fn choose_victim(
        &self,
        subject: &Subject,
        users: &[&Record],
        online: &BTreeSet<Account>,
    ) -> Option<&Record> {
        let keys = (1..=subject.slot_count()).map(|number| subject.key(number));
        let keys = keys.filter(|key| users.iter().all(|user| user.key() != *key));
        let holders: Vec<&Record> = keys.filter_map(|key| self.records.get(&key)).collect();
        let is_connected = |record: &Record| !record.users.is_disjoint(online);
        // Newcomers are not connected yet, so idle connections must not reserve nearly all slots.
        let spares_connected =
            2 * holders.iter().filter(|it| is_connected(it)).count() <= holders.len();
        holders.into_iter().min_by_key(|record| {
            let is_taken =
                record.is_evicted && record.used_ms.abs_diff(self.now_ms) < EVICTION_MS_MAX;
            (is_taken, spares_connected && is_connected(record), record.used_ms)
        })
    }

    /// Releases a victim's name, and reserves its slot until its data is deleted.
    pub(super) fn evict_for(
        &mut self,
        subject: &Subject,
        users: &[&Record],
        online: &BTreeSet<Account>,
    ) -> Eviction {
        let Some(victim) = self.choose_victim(subject, users, online) else {
            return Eviction::default();
        };
        let account = victim.account();
        let mut eviction = Eviction { account, ..Eviction::default() };
        for record in self.records.values() {
            // A session can join a room without opening it.
            let is_room = matches!(record.subject, Subject::Room(_));
            let is_used_by_victim = account.is_some_and(|it| is_room || record.users.contains(&it));
            if record != victim && !is_used_by_victim {
                continue;
            }
            if record != victim && !matches!(record.subject, Subject::Chat(..)) {
                eviction.left.push(record.channel());
                continue;
            }
            if !record.subject.is_account() {
                eviction.closed.push(record.channel());
            }
            eviction.marked.push(Record {
                is_evicted: true,
                used_ms: self.now_ms,
                ..record.clone()
            });
        }
        eviction.marked.iter().for_each(|record| self.put(record.clone()));
        self.advance_version();
        eviction
    }

    /// Ends an eviction, except for the slots that a later one has taken over.
    pub(super) fn free(&mut self, eviction: &Eviction) {
        for marked in &eviction.marked {
            if self.records.get(&marked.key()) != Some(marked) {
                continue;
            }
            self.records.remove(&marked.key());
            self.writes.insert(marked.key(), Vec::new());
            if let Some(account) = marked.account() {
                self.remove_user(account);
            }
        }
    }

    fn remove_user(&mut self, user: Account) {
        let used = self.live().filter(|record| record.users.contains(&user));
        for mut record in used.cloned().collect::<Vec<Record>>() {
            record.users.remove(&user);
            self.put(record);
        }
    }
}
