//! Copies and verifies messages and their streams.
//!
//! v2.2.5 never changes a message, so a process compares each one once. A stream is compared again
//! while it may still change.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use jindou_core::model::{
    message::setting,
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
    /// The streams written since the last report.
    changes: Vec<Change>,
    /// The rows found since the last report that cannot be made equal.
    conflicts: Vec<Row>,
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

struct ChannelSync<'a> {
    servers: &'a Servers<'a>,
    channel: &'a Channel,
    history: &'a mut History,
}

impl ChannelSync<'_> {
    fn run(&mut self, stage: &Stage) -> Result<()> {
        let stale = self.history.stale.clone();
        let end = self.servers.end(self.channel);
        // A failed stream stays stale, and does not hold up the messages after it.
        let mut streams = Ok(());
        // Rereading one message detects a tail that the source has replaced in a failover.
        let (mut after, mut span) = (self.history.verified.saturating_sub(1), MESSAGES_PER_PAGE);
        while self.history.verified < end {
            // A page has consecutive seqs, so it may follow a gap but contains none.
            let first = self.servers.wanted.next_seq(self.channel, after).min(end);
            let last = end.min(first.saturating_add(span));
            let mut page = read(self.servers.source, self.channel, first, last)?;
            if let Some(seq) = self.sync_page(&mut page, first.saturating_sub(after + 1))? {
                self.history.conflicts.push(Row::Messages(self.channel.clone(), seq, seq));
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

    /// Appends and reads back the missing messages, unless an existing one differs. Returns the
    /// first seq that differs. The source has skipped `gap_size` seqs before the page.
    fn sync_page(&self, page: &mut [Message], gap_size: u64) -> Result<Option<u64>> {
        #[derive(Serialize)]
        struct Body<'a> {
            #[serde(flatten)]
            channel: &'a Channel,
            messages: &'a [Message],
            gap_size: u64,
        }

        let (Servers { source, target, wanted, actual, .. }, channel) =
            (self.servers, self.channel);
        let stored = actual.last_seq(channel);
        let count = page.partition_point(|message| message.message_seq <= stored);
        let (existing, missing) = page.split_at_mut(count);
        if let Some(seq) = self.first_mismatch(existing)? {
            return Ok(Some(seq));
        }
        if let Some(first) = missing.first_mut().filter(|message| message.message_seq == 1) {
            source.complete_first(channel, wanted.last_seq(channel), first)?;
        }
        let mut gap_size = if count == 0 { gap_size } else { 0 };
        for messages in batches(missing, BYTES_PER_WRITE, Message::size) {
            let gap_size = std::mem::take(&mut gap_size);
            target.api.write("/migrate/messages", &Body { channel, messages, gap_size })?;
        }
        self.first_mismatch(missing)
    }

    fn first_mismatch(&self, mut expected: &[Message]) -> Result<Option<u64>> {
        while let (Some(first), Some(last)) = (expected.first(), expected.last()) {
            let found =
                read(self.servers.target, self.channel, first.message_seq, last.message_seq)?;
            if let Some((message, _)) = expected.iter().zip(&found).find(|(a, b)| !a.matches(b)) {
                return Ok(Some(message.message_seq));
            }
            expected = expected.get(found.len()..).unwrap_or_default();
        }
        Ok(None)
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
