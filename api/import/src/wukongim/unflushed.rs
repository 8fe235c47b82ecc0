//! Adds the conversations that v2.2.5 holds only in memory.
//!
//! The first message of a person or customer service channel, and any command message, creates
//! conversations in a cache, which is flushed slowly. Until then, their read position is 0.

use std::collections::{BTreeMap, BTreeSet};

use jindou_core::model::{
    channel_info::kind,
    id::{COMMAND_SUFFIX, Name},
};
use serde_json::json;

use super::{
    Server, messages,
    replay::{Replay, is_valid_uid},
};
use crate::{
    client::{ImportError, Result},
    model::{Channel, List, Message, Snapshot},
    parallel::Workers,
};

/// The cache is updated after the message is stored, so one miss is not conclusive.
const MISSES_MAX: u8 = 3;

pub(crate) trait Cache: Sync {
    /// A user's conversations, including all of `candidates` that are cached.
    fn cached(&self, uid: &Name, candidates: &BTreeSet<&Channel>) -> Result<BTreeSet<Channel>>;

    fn message(&self, channel: &Channel, seq: u64) -> Result<Option<Message>>;
}

impl Cache for Server {
    fn cached(&self, uid: &Name, _: &BTreeSet<&Channel>) -> Result<BTreeSet<Channel>> {
        self.api.post("/conversation/channels", &json!({"uid": uid}))
    }

    fn message(&self, channel: &Channel, seq: u64) -> Result<Option<Message>> {
        Ok(messages::read(self, channel, seq, 1)?.pop())
    }
}

/// What earlier passes have found.
#[derive(Default)]
pub(crate) struct Unflushed {
    cached: BTreeSet<(Name, Channel)>,
    misses: BTreeMap<(Name, Channel), u8>,
    /// The seq and ID of each command channel's last message.
    last_commands: BTreeMap<Channel, (u64, i64)>,
}

impl Unflushed {
    pub(crate) fn add_to(
        &mut self,
        snapshot: &mut Snapshot,
        replay: &Replay,
        cache: &dyn Cache,
        workers: &Workers,
    ) -> Result<()> {
        let chats = self.chats(snapshot, cache, workers)?;
        let cursors = self.command_cursors(snapshot, replay, cache, workers)?;
        for (uid, channel) in chats.into_iter().chain(cursors) {
            snapshot.user_mut(&uid).conversations.entry(channel).or_default();
        }
        Ok(())
    }

    /// Asks the source about each participant who has no stored conversation.
    fn chats(
        &mut self,
        snapshot: &Snapshot,
        cache: &dyn Cache,
        workers: &Workers,
    ) -> Result<Vec<(Name, Channel)>> {
        let mut rows = Vec::new();
        for channel in snapshot.last_seqs.keys() {
            if matches!(channel.kind, kind::PERSON | kind::CUSTOMER_SERVICE)
                && base_of(channel).is_none()
            {
                let uids = named_in(channel).into_iter().chain(members(snapshot, channel).cloned());
                let missing = uids.filter(|uid| snapshot.conversation(uid, channel).is_none());
                rows.extend(missing.map(|uid| (uid, channel.clone())));
            }
        }
        let mut unknown: BTreeMap<&Name, BTreeSet<&Channel>> = BTreeMap::new();
        for row in &rows {
            if !self.cached.contains(row) && self.misses.get(row) != Some(&MISSES_MAX) {
                unknown.entry(&row.0).or_default().insert(&row.1);
            }
        }
        let stage = workers.progress.stage("reading new chats", unknown.len() as u64);
        let answers = workers.map(unknown, |(uid, channels)| {
            let listed = cache.cached(uid, &channels)?;
            stage.add(1);
            let answer =
                |channel: &Channel| ((uid.clone(), channel.clone()), listed.contains(channel));
            Ok(Vec::from_iter(channels.into_iter().map(answer)))
        })?;
        for (row, is_cached) in answers.into_iter().flatten() {
            if is_cached {
                self.cached.insert(row);
            } else {
                *self.misses.entry(row).or_default() += 1;
            }
        }
        rows.retain(|row| self.cached.contains(row));
        Ok(rows)
    }

    /// Infers a cursor for each recipient of a channel's last command message. Asking with
    /// `/message/sync` would make the user's next acknowledgement skip messages.
    fn command_cursors(
        &mut self,
        snapshot: &Snapshot,
        replay: &Replay,
        cache: &dyn Cache,
        workers: &Workers,
    ) -> Result<Vec<(Name, Channel)>> {
        let channels =
            || snapshot.last_seqs.iter().filter_map(|(c, seq)| Some((c, base_of(c)?, *seq)));
        let outdated = channels().filter(|(channel, base, last_seq)| {
            self.last_commands.get(channel).is_none_or(|(seq, _)| seq != last_seq)
                && (replay.has_deleted_cursors(channel)
                    || replay
                        .past_members(base)
                        .any(|uid| snapshot.conversation(uid, channel).is_none()))
        });
        let last_commands = workers.map(outdated, |(channel, _, seq)| {
            let missing = || ImportError::Request(format!("{channel}: message {seq} is missing"));
            let last = cache.message(channel, seq)?.ok_or_else(missing)?;
            Ok((channel.clone(), (seq, last.message_id)))
        })?;
        self.last_commands.extend(last_commands);
        let mut rows = Vec::new();
        for (channel, base, _) in channels().filter(|(channel, ..)| channel.kind != kind::LIVE) {
            let last_id = self.last_commands.get(channel).map(|(_, id)| *id);
            let members = last_id.map(|id| replay.members_at(&base, id));
            let uids = named_in(channel).into_iter().chain(members.into_iter().flatten().cloned());
            let missing = uids.filter(|uid| {
                snapshot.conversation(uid, channel).is_none()
                    && !last_id.is_some_and(|id| replay.has_consumed(uid, channel, id))
            });
            rows.extend(missing.map(|uid| (uid, channel.clone())));
        }
        Ok(rows)
    }
}

/// Describes the recipients that cannot be imported.
pub(crate) fn omitted(snapshot: &Snapshot) -> impl Iterator<Item = String> {
    let temporary = snapshot.last_seqs.keys().filter(|channel| channel.kind == kind::TEMP);
    withheld_commands(snapshot)
        .chain(temporary.map(|channel| format!("recipients of the temporary {channel}")))
}

/// Describes the pending command messages that Jindou withholds, because the user has no
/// conversation in their channel.
fn withheld_commands(snapshot: &Snapshot) -> impl Iterator<Item = String> {
    snapshot.users.iter().flat_map(move |(uid, user)| {
        user.conversations.iter().filter_map(move |(channel, row)| {
            let base = base_of(channel)?;
            let is_withheld = row.read_to < snapshot.last_seq(channel)
                && !matches!(
                    base.kind,
                    kind::PERSON | kind::AGENT | kind::CUSTOMER_SERVICE | kind::VISITORS
                )
                && !user.conversations.contains_key(&base);
            is_withheld.then(|| format!("pending command messages of {uid:?} in {base}"))
        })
    })
}

/// The channel to which a command channel belongs.
fn base_of(channel: &Channel) -> Option<Channel> {
    Some(Channel { id: channel.id.strip_suffix(COMMAND_SUFFIX)?.into(), kind: channel.kind })
}

fn members<'a>(snapshot: &'a Snapshot, channel: &Channel) -> impl Iterator<Item = &'a Name> {
    snapshot.channels.get(channel).into_iter().flat_map(|state| state.list(List::Subscribers))
}

/// The recipients that v2.2.5 takes from the ID. It sends no command messages to visitors or agents.
fn named_in(Channel { id, kind }: &Channel) -> Vec<Name> {
    let base = id.strip_suffix(COMMAND_SUFFIX);
    let before = |separator| Vec::from_iter(id.split_once(separator).map(|(uid, _)| uid));
    let uids = match *kind {
        kind::PERSON if id.matches('@').count() == 1 => base.unwrap_or(id).split('@').collect(),
        kind::AGENT => before('@'),
        kind::CUSTOMER_SERVICE if base.is_none() => before('|'),
        _ => Vec::new(),
    };
    uids.into_iter().filter(|uid| is_valid_uid(uid)).map(Name::from).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_names_recipients_as_in_v2() {
        for (id, kind, uids) in [
            ("a@b", kind::PERSON, "a b"),
            ("a@b____cmd", kind::PERSON, "a b"),
            ("a@bot____cmd", kind::AGENT, "a"),
            ("a|desk", kind::CUSTOMER_SERVICE, "a"),
            ("a|desk____cmd", kind::CUSTOMER_SERVICE, ""),
        ] {
            assert_eq!(named_in(&Channel { id: id.into(), kind }).join(" "), uids, "{id}");
        }
    }
}
