//! Decodes the binary entries of slot logs.

use jindou_core::model::id::Name;

use super::{rows, streams::Event};
use crate::{
    model::{Channel, List},
    reader::Reader,
    wukongim::replay::{
        ID_TIME_SHIFT,
        commands::{Command, ConversationArgs, Edit, InChannel, SetDevice, SetFlags, SetLeader},
    },
};

pub(super) const NS_PER_MS: i64 = 1_000_000;
/// When the timestamps in entry IDs start.
const ID_EPOCH_MS: i64 = 1_288_834_974_657;

pub(super) enum Body {
    Command(Command),
    Event(Event),
    /// A stream in the format of v2.2.3 or earlier, which v2.2.5 ignores too.
    LegacyStream,
}

pub(crate) struct Entry {
    pub(super) id: u64,
    /// The newest timestamp of the rows that it writes, or else when it was proposed. The time
    /// at which a node stored it is no substitute: a node can fetch its log again.
    pub(super) time_ms: i64,
    pub(super) has_timestamps: bool,
    pub(super) body: Body,
}

/// Splits a stored entry into its ID, its command and its time.
pub(super) fn split(stored: &[u8]) -> Option<(u64, &[u8], i64)> {
    let (entry, time) = stored.split_last_chunk()?;
    // The index and the term follow the ID.
    Some((Reader(entry).be(8)?, entry.get(20..)?, i64::from_be_bytes(*time) / NS_PER_MS))
}

pub(crate) fn decode(stored: &[u8]) -> Option<Entry> {
    let (id, command, _) = split(stored)?;
    let proposed_ms = (id >> ID_TIME_SHIFT).cast_signed() + ID_EPOCH_MS;
    let mut decoder = Decoder { r: Reader(command), newest_ms: None };
    let (version, kind) = (decoder.r.be(2)?, decoder.r.be(2)?);
    let body = match kind {
        43 if decoder.r.0.starts_with(b"{") => {
            Body::Event(serde_json::from_slice(decoder.r.0).ok()?)
        }
        25..=27 | 31 | 32 | 42 => Body::LegacyStream,
        _ => Body::Command(decoder.command(version, kind)?),
    };
    let (time_ms, has_timestamps) =
        (decoder.newest_ms.unwrap_or(proposed_ms), decoder.newest_ms.is_some());
    Some(Entry { id, time_ms, has_timestamps, body })
}

/// Disbanding a channel keeps its timestamps, which may be unset, but must count as newer.
pub(super) fn flags_time(time_ms: i64, is_disbanded: bool) -> i64 {
    time_ms + i64::from(is_disbanded)
}

struct Decoder<'a> {
    r: Reader<'a>,
    newest_ms: Option<i64>,
}

impl<'a> Decoder<'a> {
    fn command(&mut self, version: u64, kind: u64) -> Option<Command> {
        Some(match kind {
            1 | 2 => {
                let (_id, uid) = (self.r.be(8)?, self.text()?);
                let (device_flag, device_level) = (self.r.be(8)?.try_into().ok()?, self.r.byte()?);
                let (token, _) = (self.text()?.to_string(), self.times()?);
                Command::SetDevice(SetDevice { uid, token, device_flag, device_level })
            }
            5 | 6 => {
                let channel = self.channel()?;
                let (ban, large, disband, _) =
                    (self.flag()?, self.flag()?, self.flag()?, self.times()?);
                let mut args = SetFlags { ban, large, disband, ..SetFlags::default() };
                self.newest_ms = Some(flags_time(self.newest_ms.unwrap_or(0), disband));
                if version > 2 {
                    let _webhook = self.bytes()?;
                    (args.allow_stranger, args.send_ban) = (self.flag()?, self.flag()?);
                }
                Command::SetFlags(InChannel { channel, args })
            }
            7..=9 => self.list_change(List::Subscribers, kind - 7)?,
            10 => Command::DeleteChannel(self.channel()?),
            11..=13 => self.list_change(List::Denylist, kind - 11)?,
            14..=16 => self.list_change(List::Allowlist, kind - 14)?,
            20 if self.r.0.is_empty() => Command::Ignored,
            20 => Command::PutConversations(
                self.bytes().and_then(|_uid| self.list(4, Self::conversation))?,
            ),
            21 => Command::DeleteConversations(self.text()?, vec![self.channel()?]),
            22 => Command::DeleteConversations(self.text()?, self.list(4, Self::channel)?),
            23 => Command::ChangeSystemAccounts(Edit::Add, self.list(4, Self::text)?),
            24 => Command::ChangeSystemAccounts(Edit::Remove, self.list(4, Self::text)?),
            28 => {
                let (_, _version, channel) = (self.channel()?, self.r.be(2)?, self.channel()?);
                let (_count_max, replicas) = (self.r.be(2)?, self.list(2, |it| it.r.be(8))?);
                let (_learners, leader) = (self.list(2, |it| it.r.be(8))?, self.r.be(8)?);
                Command::SetLeader(InChannel { channel, args: SetLeader { leader, replicas } })
            }
            30 => Command::set_read_positions(self.list(4, |it| {
                let positions = it.list(2, |it| it.text().zip(it.r.be(8)))?;
                Some((it.channel()?, positions))
            })?),
            33 => Command::PutConversations(self.list(2, Self::conversation)?),
            40 => Command::AddConversations(self.list(2, Self::conversation)?),
            41 => Command::HideMessages(self.text()?, self.channel()?, self.r.be(8)?),
            // v2.2.3 used the first number.
            43 | 44 => Command::Acknowledge(self.text()?, self.channel()?, self.r.be(8)?),
            // Users, testers, plugins, and commands that v2.2.5 ignores too.
            3 | 4 | 17..=19 | 29 | 34..=39 => Command::Ignored,
            _ => return None,
        })
    }

    fn list_change(&mut self, list: List, offset: u64) -> Option<Command> {
        let channel = self.channel()?;
        let member = |it: &mut Self| {
            let (_version_and_id, uid, _) = (it.r.take(10)?, it.text()?, it.times()?);
            Some(uid)
        };
        let (edit, uids) = match offset {
            0 => (Edit::Add, self.list(4, |it| it.nested(member))?),
            1 => (Edit::Remove, self.list(4, Self::text)?),
            _ => (Edit::Clear, Vec::new()),
        };
        Some(Command::ChangeList(channel, list, edit, uids))
    }

    fn conversation(&mut self) -> Option<InChannel<ConversationArgs>> {
        self.nested(|it| {
            let (_id, uid, _type, channel) = (it.r.be(8)?, it.text()?, it.r.byte()?, it.channel()?);
            let (_unread, read_to, [created_ms, updated_ms]) =
                (it.r.be(4)?, it.r.be(8)?, it.times()?);
            let args = ConversationArgs { uid, read_to, deleted_to: 0, created_ms, updated_ms };
            Some(InChannel { channel, args })
        })
    }

    /// Items after their count. Each takes input, so a false count allocates nothing.
    fn list<T>(
        &mut self,
        count_size: u64,
        item: impl Fn(&mut Self) -> Option<T>,
    ) -> Option<Vec<T>> {
        (0..self.r.be(count_size)?).map(|_| item(self)).collect()
    }

    /// A value after its size.
    fn nested<T>(&mut self, value: impl Fn(&mut Self) -> Option<T>) -> Option<T> {
        let inner = Reader(self.bytes()?);
        let outer = std::mem::replace(&mut self.r, inner);
        value(self).inspect(|_| self.r = outer)
    }

    fn bytes(&mut self) -> Option<&'a [u8]> {
        self.r.be(2).and_then(|size| self.r.take(size))
    }

    fn text(&mut self) -> Option<Name> {
        self.bytes().map(rows::text)
    }

    fn flag(&mut self) -> Option<bool> {
        Some(self.r.byte()? == 1)
    }

    fn channel(&mut self) -> Option<Channel> {
        Some(Channel { id: self.text()?, kind: self.r.byte()? })
    }

    /// The creation and update time, each of which may be unset.
    fn times(&mut self) -> Option<[Option<i64>; 2]> {
        let times = [self.r.be(8)?, self.r.be(8)?]
            .map(|ns| (ns > 0).then_some(ns.cast_signed() / NS_PER_MS));
        self.newest_ms = times.into_iter().fold(self.newest_ms, Option::max);
        Some(times)
    }
}
