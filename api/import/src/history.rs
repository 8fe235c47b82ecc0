//! Copies and verifies messages and their streams.
//!
//! A process compares each message once, and again if a Jindou source reports a new version. A
//! stream is compared again while it may still change.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use jindou_core::model::{
    message::setting,
    seq_gaps::SeqGaps,
    stream::{CLIENT_NO_SIZE_MAX, FINISH_SUBSTREAM},
};
use serde::Serialize;
use serde_json::json;

use super::{
    client::{ImportError, Result, with_smaller_pages},
    diff::{Action, Change, Row},
    jindou::Jindou,
    model::{Channel, Message, Snapshot, Substream},
    parallel::{Workers, batches},
    progress::Stage,
    report::Report,
    source::Source,
};

const MESSAGES_PER_PAGE: u64 = 500;
const BYTES_PER_WRITE: usize = 1 << 20;
/// The source does not log deltas, so unfinished streams are polled until they have been idle for
/// this many seconds.
const STREAM_POLL_AGE: i64 = 600;

/// The verified part of each channel's history.
#[derive(Default)]
pub(super) struct Histories(BTreeMap<Channel, History>);

#[derive(Default)]
struct History {
    /// Both servers have the same messages up to this seq.
    verified: u64,
    /// The source's change counter, up to which `revised` is complete.
    counter: u64,
    /// The seqs of the verified messages that have a new version.
    revised: BTreeSet<u64>,
    /// The seqs of stream messages, by trimmed `client_msg_no`.
    streams: BTreeMap<String, u64>,
    /// The seqs of the streams to compare again.
    stale: BTreeSet<u64>,
    /// The streams that have an open substream, and when a change was last seen, in Unix seconds.
    open: BTreeMap<String, i64>,
    /// The streams with stored events that no message has accounted for.
    unmatched: BTreeSet<String>,
    /// The streams that exceed the target's limits.
    oversized: BTreeSet<String>,
    /// The streams and versions written since the last report.
    changes: Vec<Change>,
    /// The rows found since the last report that cannot be made equal.
    conflicts: Vec<Row>,
}

impl History {
    fn forget_trimmed(&mut self, floor: u64) {
        if floor == 0 {
            return;
        }
        self.verified = self.verified.max(floor);
        self.revised.retain(|seq| *seq > floor);
        self.stale.retain(|seq| *seq > floor);
        self.streams.retain(|_, seq| *seq > floor);
        self.open.retain(|number, _| self.streams.contains_key(number.trim()));
    }
}

/// The servers and their snapshots.
pub(super) struct Servers<'a> {
    pub(super) source: &'a dyn Source,
    pub(super) target: &'a Jindou,
    pub(super) wanted: &'a Snapshot,
    pub(super) actual: &'a Snapshot,
    pub(super) is_dry_run: bool,
}

impl Servers<'_> {
    /// The last seq to compare.
    fn end(&self, channel: &Channel) -> u64 {
        let limit = if self.is_dry_run { self.actual.last_seq(channel) } else { u64::MAX };
        self.wanted.last_seq(channel).min(limit)
    }
}

impl Histories {
    /// Marks streams with new stored events for comparison.
    pub(super) fn invalidate(&mut self, streams: BTreeSet<(Channel, String)>) -> Vec<Change> {
        let invalidate = |(channel, number): (Channel, String)| {
            let history = self.0.entry(channel.clone()).or_default();
            match history.streams.get(number.trim()) {
                Some(seq) => history.stale.insert(*seq),
                None => history.unmatched.insert(number.trim().to_owned()),
            };
            Change { action: Action::Update, row: Row::Stream(channel, number) }
        };
        streams.into_iter().map(invalidate).collect()
    }

    /// Marks the verified messages that the source has edited or removed since, for comparison.
    pub(super) fn find_revised(
        &mut self,
        source: &dyn Source,
        wanted: &Snapshot,
        workers: &Workers,
    ) -> Result<Vec<Change>> {
        let mut behind = Vec::new();
        for (channel, state) in &wanted.histories {
            let history = self.0.entry(channel.clone()).or_default();
            if history.verified == 0 {
                history.counter = state.counter;
            } else if history.counter != state.counter {
                behind.push((channel, history.counter, state.counter));
            }
        }
        let found = workers.map(behind, |(channel, after, counter)| {
            Ok((channel, counter, source.revised_seqs(channel, after)?))
        })?;
        let mut changes = Vec::new();
        for (channel, counter, mut seqs) in found {
            let history = self.0.entry(channel.clone()).or_default();
            seqs.retain(|seq| *seq <= history.verified);
            let row = |seq: &u64| Row::Messages(channel.clone(), *seq, *seq);
            changes.extend(seqs.iter().map(row).map(|row| Change { action: Action::Update, row }));
            history.revised.extend(seqs);
            history.counter = counter;
        }
        Ok(changes)
    }

    /// Describes the stream data that cannot be imported.
    pub(super) fn omitted(&self) -> impl Iterator<Item = String> {
        self.0.iter().flat_map(|(channel, history)| {
            let row = move |number: &String| Row::Stream(channel.clone(), number.clone());
            let open =
                history.open.keys().map(row).map(|row| format!("later deltas of the open {row}"));
            let oversized = history.oversized.iter().map(row);
            open.chain(oversized.map(|row| format!("events of the oversized {row}")))
        })
    }

    /// Brings all histories up to the source's snapshot.
    pub(super) fn sync(
        &mut self,
        servers: &Servers<'_>,
        workers: &Workers,
        report: &mut Report,
    ) -> Result<()> {
        let mut total = 0_u64;
        for channel in servers.wanted.last_seqs.keys() {
            let history = self.0.entry(channel.clone()).or_default();
            if history.verified > servers.actual.last_seq(channel) {
                // The target was replaced.
                *history = History::default();
            }
            history.forget_trimmed(servers.wanted.floor(channel));
            let [done, end] = [history.verified, servers.end(channel)]
                .map(|seq| servers.wanted.ordinal(channel, seq));
            total = total.saturating_add(end.saturating_sub(done));
        }
        let stage = workers.progress.stage("messages", total);
        report.errors.extend(workers.attempt_all(&mut self.0, |(channel, history)| {
            let result = ChannelSync { servers, channel, history }.run(&stage);
            result.map_err(|error| error.context(channel))
        })?);
        for history in self.0.values_mut() {
            report.changes.append(&mut history.changes);
            let conflicts = history.conflicts.drain(..);
            report.differences.extend(conflicts.map(|row| Change { action: Action::Update, row }));
        }
        Ok(())
    }
}

/// The messages of which the target has an earlier version, or the first seq that conflicts.
type Comparison<'a> = std::result::Result<Vec<&'a Message>, u64>;

struct ChannelSync<'a> {
    servers: &'a Servers<'a>,
    channel: &'a Channel,
    history: &'a mut History,
}

impl ChannelSync<'_> {
    fn run(&mut self, stage: &Stage) -> Result<()> {
        let floor = self.servers.wanted.floor(self.channel);
        self.trim(floor)?;
        for seq in self.history.revised.clone() {
            match self.sync_page(&mut read(self.servers.source, self.channel, seq, seq)?, 0)? {
                Some(_) => self.record_conflict(seq),
                None => _ = self.history.revised.remove(&seq),
            }
        }
        let stale = self.history.stale.clone();
        let end = self.servers.end(self.channel);
        // A failed stream stays stale, and does not hold up the messages after it.
        let mut streams = Ok(());
        // Rereading one message detects a tail that the source has replaced in a failover.
        let mut after = self.history.verified.saturating_sub(1).max(floor);
        let mut span = MESSAGES_PER_PAGE;
        while self.history.verified < end {
            // A page has consecutive seqs, so it may follow a gap but contains none.
            let first = self.servers.wanted.next_seq(self.channel, after).min(end);
            let last = end.min(first.saturating_add(span));
            let mut page = read(self.servers.source, self.channel, first, last)?;
            if let Some(seq) = self.sync_page(&mut page, first.saturating_sub(after + 1))? {
                self.record_conflict(seq);
                break;
            }
            let verified = self.history.verified;
            for message in page.iter().filter(|m| m.message_seq > verified && is_stream(m)) {
                match self.sync_stream(message) {
                    Err(error @ ImportError::Request(_)) => streams = Err(error),
                    result => result?,
                }
            }
            after = first - 1 + page.len() as u64;
            // After an oversized page, the page size recovers gradually.
            span = 2 * page.len() as u64;
            self.history.verified = after;
            stage.add(after.saturating_sub(verified.max(first - 1)));
        }
        for seq in stale {
            for message in read(self.servers.source, self.channel, seq, seq)? {
                self.sync_stream(&message)?;
            }
        }
        if self.history.verified == self.servers.wanted.last_seq(self.channel) {
            self.sync_unmatched()?;
        }
        streams
    }

    fn record_conflict(&mut self, seq: u64) {
        self.history.conflicts.push(Row::Messages(self.channel.clone(), seq, seq));
    }

    /// Raises the target's floor, also above its last message.
    fn trim(&self, floor: u64) -> Result<()> {
        let (Servers { wanted, actual, is_dry_run, .. }, channel) = (self.servers, self.channel);
        if *is_dry_run || floor <= actual.floor(channel) {
            return Ok(());
        }
        // The target must know of the gaps below the floor, and records one only before a message.
        let mut stored = actual.last_seq(channel);
        for &(after, _) in wanted.gaps.get(channel).map_or(&[][..], SeqGaps::ranges) {
            if (stored..floor).contains(&after) {
                stored = wanted.next_seq(channel, after);
                self.write_changes(after, &[])?;
                self.write_messages(&[Message::trimmed(stored)], stored - after - 1)?;
            }
        }
        self.write_changes(floor, &[])
    }

    /// v2.2.5 also stores events for a message that is not a stream, or does not exist.
    fn sync_unmatched(&mut self) -> Result<()> {
        for number in self.history.unmatched.clone() {
            if number.len() > CLIENT_NO_SIZE_MAX {
                self.history.oversized.insert(number.clone());
            } else if self.copy_stream(&Message::placeholder(number.clone()))?.is_none() {
                continue;
            }
            self.history.unmatched.remove(&number);
        }
        Ok(())
    }

    /// Updates the existing messages and appends the missing ones, unless an existing one conflicts.
    /// Returns the first seq that does. The source has skipped `gap_size` seqs before the page.
    fn sync_page(&mut self, page: &mut [Message], gap_size: u64) -> Result<Option<u64>> {
        let (Servers { source, wanted, actual, .. }, channel) = (self.servers, self.channel);
        let stored = actual.last_seq(channel);
        let count = page.partition_point(|message| message.message_seq <= stored);
        let (existing, missing) = page.split_at_mut(count);
        let outdated = self.compare(existing)?;
        if let Ok(outdated) = &outdated {
            self.history.changes.extend(outdated.iter().map(|message| {
                let (seq, is_removal) = (message.message_seq, message.revision().is_removal());
                let action = if is_removal { Action::Remove } else { Action::Update };
                Change { action, row: Row::Messages(channel.clone(), seq, seq) }
            }));
        }
        if let Some(seq) = self.revise(outdated)? {
            return Ok(Some(seq));
        }
        if let Some(first) = missing.first_mut().filter(|message| message.message_seq == 1) {
            source.complete_first(channel, wanted.last_seq(channel), first)?;
        }
        let mut gap_size = if count == 0 { gap_size } else { 0 };
        for messages in batches(missing, BYTES_PER_WRITE, Message::size) {
            self.write_messages(messages, std::mem::take(&mut gap_size))?;
        }
        // Messages are appended without their versions.
        self.revise(self.compare(missing)?)
    }

    fn compare<'m>(&self, mut expected: &'m [Message]) -> Result<Comparison<'m>> {
        let mut outdated = Vec::new();
        while let (Some(first), Some(last)) = (expected.first(), expected.last()) {
            let found =
                read(self.servers.target, self.channel, first.message_seq, last.message_seq)?;
            for (message, stored) in expected.iter().zip(&found) {
                if message.supersedes(stored) {
                    outdated.push(message);
                } else if !message.matches(stored) {
                    return Ok(Err(message.message_seq));
                }
            }
            expected = expected.get(found.len()..).unwrap_or_default();
        }
        Ok(Ok(outdated))
    }

    /// Writes and reads back the newer versions. Returns the first seq that conflicts.
    fn revise(&self, comparison: Comparison<'_>) -> Result<Option<u64>> {
        let outdated = match comparison {
            Ok(_) if self.servers.is_dry_run => return Ok(None),
            Ok(outdated) => outdated,
            Err(seq) => return Ok(Some(seq)),
        };
        for messages in batches(&outdated, BYTES_PER_WRITE, |message| message.size()) {
            self.write_changes(0, messages)?;
        }
        // They are all from one page.
        let (mut found, end) = (Vec::new(), outdated.last().map_or(0, |last| last.message_seq));
        for message in outdated {
            let seq = message.message_seq;
            if found.last().is_none_or(|last: &Message| last.message_seq < seq) {
                found = read(self.servers.target, self.channel, seq, end)?;
            }
            if !found.iter().any(|stored| message.matches(stored)) {
                return Ok(Some(seq));
            }
        }
        Ok(None)
    }

    fn write_messages(&self, messages: &[Message], gap_size: u64) -> Result<()> {
        #[derive(Serialize)]
        struct Body<'a> {
            #[serde(flatten)]
            channel: &'a Channel,
            messages: &'a [Message],
            gap_size: u64,
        }

        let body = Body { channel: self.channel, messages, gap_size };
        self.servers.target.api.write("/migrate/messages", &body)
    }

    fn write_changes(&self, floor: u64, messages: &[&Message]) -> Result<()> {
        let Channel { id, kind } = self.channel;
        let body =
            json!({"channel_id": id, "channel_type": kind, "floor": floor, "messages": messages});
        self.servers.target.api.write("/migrate/changes", &body)
    }

    fn sync_stream(&mut self, message: &Message) -> Result<()> {
        let (seq, number) = (message.message_seq, &message.client_msg_no);
        self.history.streams.insert(number.trim().to_owned(), seq);
        self.history.stale.insert(seq);
        self.history.unmatched.remove(number.trim());
        let (now, change_count) = (Timestamp::now().as_second(), self.history.changes.len());
        let Some(wanted) = self.copy_stream(message)? else { return Ok(()) };
        let active_at = if wanted.iter().any(|substream| substream.status == "open") {
            let changed_at = self.history.open.entry(number.clone()).or_insert(now);
            if self.history.changes.len() > change_count {
                *changed_at = now;
            }
            Some(*changed_at)
        } else {
            self.history.open.remove(number);
            wanted.iter().all(|s| s.event_key != FINISH_SUBSTREAM).then_some(message.timestamp)
        };
        if active_at.is_none_or(|time| now.saturating_sub(time) >= STREAM_POLL_AGE) {
            self.history.stale.remove(&seq);
        }
        Ok(())
    }

    /// Returns the source's substreams, or `None` after recording a conflict.
    fn copy_stream(&mut self, message: &Message) -> Result<Option<Vec<Substream>>> {
        let number = &message.client_msg_no;
        let named = |error: ImportError| error.context(format_args!("stream {number:?}"));
        let wanted = self.servers.source.substreams(self.channel, message).map_err(named)?;
        if wanted.is_empty() || self.write_stream(message, &wanted).map_err(named)? {
            return Ok(Some(wanted));
        }
        self.history.conflicts.push(Row::Stream(self.channel.clone(), number.clone()));
        Ok(None)
    }

    /// Writes the substreams that differ. Returns false if the target's stream conflicts with them.
    fn write_stream(&mut self, message: &Message, wanted: &[Substream]) -> Result<bool> {
        let (target, channel) = (self.servers.target, self.channel);
        let actual = target.substreams(channel, message)?;
        let last_event = |all: &[Substream]| all.iter().map(|s| s.msg_event_seq).max();
        if last_event(&actual) > last_event(wanted) {
            return Ok(false);
        }
        let changed: Vec<&Substream> = wanted.iter().filter(|s| !actual.contains(s)).collect();
        if changed.is_empty() {
            return Ok(true);
        }
        let action = if actual.is_empty() { Action::Add } else { Action::Update };
        let row = Row::Stream(channel.clone(), message.client_msg_no.clone());
        self.history.changes.push(Change { action, row });
        if self.servers.is_dry_run {
            return Ok(true);
        }
        let body = json!({
            "channel_id": channel.id, "channel_type": channel.kind,
            "client_msg_no": message.client_msg_no, "substreams": changed,
        });
        match target.api.write("/migrate/stream", &body) {
            Err(error) if error.is_oversized_stream() => {
                self.history.changes.pop();
                self.history.oversized.insert(message.client_msg_no.clone());
                return Ok(true);
            }
            result => result?,
        }
        let actual = target.substreams(channel, message)?;
        Ok(wanted.iter().all(|substream| actual.contains(substream)))
    }
}

fn is_stream(message: &Message) -> bool {
    let number = &message.client_msg_no;
    message.setting & setting::STREAM != 0
        && !number.trim().is_empty()
        && number.len() <= CLIENT_NO_SIZE_MAX
}

/// Reads a non-empty prefix of the messages `first..=last`.
fn read(server: &dyn Source, channel: &Channel, first: u64, last: u64) -> Result<Vec<Message>> {
    let count = MESSAGES_PER_PAGE.min(last - first + 1);
    let page = with_smaller_pages(count, |count| server.messages(channel, first, count))?;
    let in_order = page.into_iter().zip(first..=last).take_while(|(m, seq)| m.message_seq == *seq);
    let page: Vec<Message> = in_order.map(|(message, _)| message).collect();
    if page.is_empty() {
        return Err(ImportError::Request(format!("message {first} is missing from the history")));
    }
    Ok(page)
}
