//! A naive model of the rules, without rows, counters or steps.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::*;

#[derive(Default)]
pub(super) struct Entry {
    pub(super) from: String,
    pub(super) setting: u8,
    pub(super) flags: u8,
    pub(super) timestamp: i64,
    pub(super) expire: u32,
    pub(super) payload: Bytes,
    pub(super) revision: Revision,
    /// Present once it has been pinned.
    pub(super) pin: Option<bool>,
    /// A removed reaction is empty.
    pub(super) reactions: BTreeMap<String, String>,
    pub(super) hidden_from: BTreeSet<String>,
    pub(super) has_receipt: bool,
    pub(super) edits: BTreeMap<String, (Operation, Changed)>,
}

impl Entry {
    pub(super) fn is_tombstone(&self) -> bool {
        self.revision.is_deleted || self.revision.revoker.is_some()
    }

    fn strip(&mut self) {
        self.payload = TOMBSTONE_PAYLOAD.into();
        self.pin = self.pin.map(|_| false);
        self.reactions.values_mut().for_each(String::clear);
    }

    fn remove(&mut self, revoker: Option<&str>, now_ms: i64) -> bool {
        match revoker {
            Some(revoker) if !self.is_tombstone() => self.revision.revoker = Some(revoker.into()),
            None if !self.revision.is_deleted => self.revision.is_deleted = true,
            _ => return false,
        }
        self.revision.version += 1;
        self.revision.updated_ms = now_ms;
        self.strip();
        true
    }
}

#[derive(Default)]
pub(super) struct Model {
    /// The messages above the floor.
    pub(super) entries: BTreeMap<u64, Entry>,
    pub(super) floor: u64,
    pub(super) user_floors: BTreeMap<String, u64>,
    pub(super) receipts: BTreeMap<String, u64>,
    pub(super) events: Vec<(ChangeKind, u64)>,
    policy: Option<Policy>,
    now_ms: i64,
}

impl Model {
    pub(super) fn last_seq(&self) -> u64 {
        self.floor + self.entries.len() as u64
    }

    pub(super) fn floor_of(&self, uid: &str) -> u64 {
        self.floor.max(self.user_floors.get(uid).copied().unwrap_or(0))
    }

    pub(super) fn set_time(&mut self, now_ms: i64) {
        self.now_ms = now_ms;
        for entry in self.entries.values_mut() {
            if entry.expire > 0 && (entry.timestamp + i64::from(entry.expire)) * 1000 <= now_ms {
                entry.revision.is_deleted = true;
                entry.strip();
            }
        }
    }

    pub(super) fn run(&mut self, actor: &str, operation: &Operation) -> ChangeResult {
        let mut seqs: BTreeSet<_> = operation.ids().iter().map(|id| id.cast_unsigned()).collect();
        let is_stored = |seq: &u64| self.entries.contains_key(seq);
        if matches!(operation, Operation::MarkRead { .. }) && seqs.iter().any(is_stored) {
            seqs.retain(is_stored);
        }
        if !seqs.iter().all(is_stored) {
            return Err(ChangeError::NotFound);
        }
        let (now_ms, user_floor) = (self.now_ms, self.floor_of(actor));
        let seq = seqs.last().copied().unwrap_or(0);
        let live = self.entries.get_mut(&seq).filter(|entry| !entry.is_tombstone());
        let live = live.ok_or(ChangeError::NotFound);
        match operation {
            Operation::Edit { payload, request_id, expected_version, .. } => {
                let entry = live?;
                if entry.setting & setting::STREAM != 0 || entry.flags & flag::SYNC_ONCE != 0 {
                    return Err(ChangeError::NotUpdatable);
                } else if let Some((first, result)) = entry.edits.get(request_id) {
                    let result = (first == operation).then(|| result.clone());
                    return result.ok_or(ChangeError::IdempotencyConflict);
                } else if *expected_version != entry.revision.version {
                    return Err(ChangeError::VersionConflict);
                }
                let (version, updated_ms) = (expected_version + 1, now_ms);
                entry.revision = Revision { version, updated_ms, ..Revision::default() };
                entry.payload = payload.clone();
                let result = Changed::Edited { seq, version, updated_ms };
                entry.edits.insert(request_id.clone(), (operation.clone(), result.clone()));
                self.events.push((ChangeKind::Edit, seq));
                return Ok(result);
            }
            Operation::Revoke { .. } => {
                self.each(seqs, ChangeKind::Revoke, |_, entry| entry.remove(Some(actor), now_ms));
            }
            Operation::Delete { for_all: true, .. } => {
                self.each(seqs, ChangeKind::Delete, |_, entry| entry.remove(None, now_ms));
            }
            Operation::Delete { .. } => self.each(seqs, ChangeKind::DeleteForUser, |seq, entry| {
                seq > user_floor
                    && !entry.revision.is_deleted
                    && entry.hidden_from.insert(actor.into())
            }),
            Operation::React { emoji, .. } => {
                let reactions = &mut live?.reactions;
                if reactions.get(actor).map_or("", String::as_str) != emoji {
                    reactions.insert(actor.into(), emoji.clone());
                    self.events.push((ChangeKind::Reaction, seq));
                }
            }
            Operation::Pin { is_pinned, .. } => {
                let pin = &mut live?.pin;
                if pin.unwrap_or(false) != *is_pinned {
                    *pin = Some(*is_pinned);
                    self.events.push((ChangeKind::Pin, seq));
                }
            }
            Operation::MarkRead { .. } => {
                let position = self.receipts.entry(actor.into()).or_default();
                if seq > *position {
                    for (_, entry) in self.entries.range_mut(*position + 1..=seq) {
                        entry.has_receipt |=
                            entry.setting & setting::RECEIPT != 0 && entry.from != actor;
                    }
                    *position = seq;
                    self.events.push((ChangeKind::Receipt, seq));
                }
            }
            Operation::Clear { through } => {
                let floor = self.last_seq().min(*through);
                if floor > user_floor {
                    self.user_floors.insert(actor.into(), floor);
                    self.events.push((ChangeKind::ClearForUser, floor));
                }
            }
            Operation::Trim { through, dry_run } => {
                let floor = (*through).clamp(self.floor, self.last_seq());
                let has_advanced = floor > self.floor;
                if has_advanced && !dry_run {
                    self.floor = floor;
                    self.entries.retain(|seq, _| *seq > floor);
                    self.events.push((ChangeKind::Trim, floor));
                }
                return Ok(Changed::Trimmed { floor, has_advanced });
            }
            Operation::Import(_)
            | Operation::RewrittenEdit(_)
            | Operation::EraseStreams { .. }
            | Operation::Configure(_) => {
                unreachable!("not generated")
            }
            Operation::SetPolicy(policy) => self.policy = *policy,
            Operation::Maintain { cluster, .. } => {
                self.maintain(*cluster);
                return Ok(Changed::Step { next: None });
            }
            Operation::Erase { keep_messages, .. } => {
                self.erase(actor, *keep_messages);
                return Ok(Changed::Step { next: None });
            }
        }
        DONE
    }

    fn each(&mut self, seqs: BTreeSet<u64>, kind: ChangeKind, f: impl Fn(u64, &mut Entry) -> bool) {
        for seq in seqs {
            if f(seq, self.entries.get_mut(&seq).unwrap()) {
                self.events.push((kind, seq));
            }
        }
    }

    pub(super) fn maintain(&mut self, cluster: Policy) {
        let Policy { max_age, max_count } = self.policy.unwrap_or(cluster);
        while let Some(first) = self.entries.values().next()
            && ((max_count > 0 && self.entries.len() as u64 > max_count)
                || (max_age > 0 && self.now_ms / 1000 - first.timestamp > max_age.cast_signed()))
        {
            self.floor = self.entries.pop_first().unwrap().0;
        }
    }

    fn erase(&mut self, uid: &str, keep_messages: bool) {
        self.user_floors.remove(uid);
        self.receipts.remove(uid);
        for entry in self.entries.values_mut() {
            entry.hidden_from.remove(uid);
            entry.reactions.entry(uid.into()).and_modify(String::clear);
            if entry.from == uid && !keep_messages {
                entry.remove(None, self.now_ms);
            }
        }
    }
}
