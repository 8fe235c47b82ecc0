//! Adds the conversations that v2.2.5 holds only in memory.
//!
//! The first message of a person or customer service channel, and any command message, creates
//! conversations in a cache, which is flushed slowly. Until then, their read position is 0.

use std::collections::{BTreeMap, BTreeSet};

use jindou_core::model::{
    channel_info::kind,
    id::{COMMAND_SUFFIX, MESSAGE_EPOCH_MS, Name},
};
use serde_json::json;

use super::{Server, messages, replay::is_valid_uid};
use crate::cli::import::{
    client::{ImportError, Result},
    model::{Channel, List, Snapshot},
    parallel::Workers,
};

/// The cache is updated after the message is stored, so one miss is not conclusive.
const MISSES_MAX: u8 = 3;
/// The bits of a message ID below its timestamp.
const ID_TIME_SHIFT: u32 = 22;

/// What earlier passes have found.
#[derive(Default)]
pub(super) struct Unflushed {
    cached: BTreeSet<(Name, Channel)>,
    misses: BTreeMap<(Name, Channel), u8>,
    /// The seq and Unix ms of each command channel's last message.
    last_commands: BTreeMap<Channel, (u64, i64)>,
}

impl Unflushed {
    pub(super) fn add_to(
        &mut self,
        snapshot: &mut Snapshot,
        server: &Server,
        workers: &Workers,
    ) -> Result<()> {
        let chats = self.chats(snapshot, server, workers)?;
        let cursors = self.command_cursors(snapshot, server, workers)?;
        for (uid, channel) in chats.into_iter().chain(cursors) {
            snapshot.user_mut(&uid).conversations.entry(channel).or_default();
        }
        Ok(())
    }

    /// Asks the source about each participant who has no stored conversation.
    fn chats(
        &mut self,
        snapshot: &Snapshot,
        server: &Server,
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
            let listed: BTreeSet<Channel> =
                server.api.post("/conversation/channels", &json!({"uid": uid}))?;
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
        server: &Server,
        workers: &Workers,
    ) -> Result<Vec<(Name, Channel)>> {
        let (mut rows, mut joined, mut outdated) = (Vec::new(), Vec::new(), BTreeMap::new());
        for (channel, last_seq) in &snapshot.last_seqs {
            let Some(base) = base_of(channel) else { continue };
            let is_missing = |uid: &Name| snapshot.conversation(uid, channel).is_none();
            rows.extend(
                named_in(&base).into_iter().filter(is_missing).map(|uid| (uid, channel.clone())),
            );
            for uid in members(snapshot, &base).filter(|uid| is_missing(uid)) {
                let Some(conversation) = snapshot.conversation(uid, &base) else { continue };
                joined.push((uid, channel, conversation.created_ms));
                if self.last_commands.get(channel).is_none_or(|(seq, _)| seq != last_seq) {
                    outdated.insert(channel, *last_seq);
                }
            }
        }
        self.last_commands.extend(workers.map(outdated, |(channel, seq)| {
            let missing = || ImportError::Request(format!("{channel}: message {seq} is missing"));
            let last = messages::read(server, channel, seq, 1)?.pop().ok_or_else(missing)?;
            Ok((channel.clone(), (seq, (last.message_id >> ID_TIME_SHIFT) + MESSAGE_EPOCH_MS)))
        })?);
        for (uid, channel, joined_ms) in joined {
            if self.last_commands.get(channel).is_some_and(|(_, sent_ms)| joined_ms <= *sent_ms) {
                rows.push((uid.clone(), channel.clone()));
            }
        }
        Ok(rows)
    }
}

/// The channel to which a command channel belongs.
fn base_of(channel: &Channel) -> Option<Channel> {
    Some(Channel { id: channel.id.strip_suffix(COMMAND_SUFFIX)?.into(), kind: channel.kind })
}

fn members<'a>(snapshot: &'a Snapshot, channel: &Channel) -> impl Iterator<Item = &'a Name> {
    snapshot.channels.get(channel).into_iter().flat_map(|state| state.list(List::Subscribers))
}

/// The recipients that are part of the channel's ID.
fn named_in(Channel { id, kind }: &Channel) -> Vec<Name> {
    let uids = match *kind {
        kind::PERSON | kind::AGENT if id.matches('@').count() == 1 => id.split('@').collect(),
        kind::CUSTOMER_SERVICE => Vec::from_iter(id.split_once('|').map(|(visitor, _)| visitor)),
        kind::VISITORS => vec![&**id],
        _ => Vec::new(),
    };
    uids.into_iter().filter(|uid| is_valid_uid(uid)).map(Name::from).collect()
}
