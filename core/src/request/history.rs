//! History requests and replies with the fields that their released encodings lack: the reader,
//! floors, revisions, gaps and membership.

use rkyv::{Archive, Deserialize, Serialize, with};

use super::{Reply, Request};
use crate::{
    entry::{AsCount, AsStr, Shared},
    model::{
        change::Revision,
        id::{ChannelId, Name},
        message::SharedMessage,
        row::{MessageSelector, Summary},
        scan::{ScanPage, ScanRows},
        seq_gaps::SeqGaps,
    },
};

/// A read that applies one user's floor and deletions.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ReadAs {
    #[rkyv(with = AsStr)]
    pub reader: Name,
    pub channel: ChannelId,
    pub selection: Selection,
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Selection {
    /// As in [`Request::Messages`].
    Range {
        first: u64,
        last: u64,
        #[rkyv(with = AsCount)]
        count_max: usize,
        from_start: bool,
    },
    /// As in [`Request::Find`].
    Find(Vec<MessageSelector>),
}

impl Selection {
    /// The request without a reader.
    pub fn into_request(self, channel: ChannelId) -> Request {
        match self {
            Self::Range { first, last, count_max, from_start } => {
                Request::Messages { channel, first, last, count_max, from_start }
            }
            Self::Find(selectors) => Request::Find { channel, selectors },
        }
    }
}

/// Accompanies [`Reply::Messages`] and [`Reply::Found`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Visibility {
    /// The higher of the channel's floor and the reader's.
    pub floor: u64,
    /// Whether the channel has per-user views, so that a read for a user must be a [`ReadAs`].
    pub needs_reader: bool,
}

/// A reply, and copies of its fields that are not archived.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct RevisedReply {
    content: Content,
    visibility: Visibility,
    /// By position in [`Content::for_each_message`], ascending.
    revisions: Vec<(u64, Revision)>,
    /// Each summary's `floor` and `repeats_last`.
    summaries: Vec<(u64, bool)>,
}

/// Summaries, and copies of the fields that [`RevisedReply`] lacks.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ExtendedReply {
    revised: RevisedReply,
    /// Each summary's `gaps` and `is_outsider`.
    summaries: Vec<(SeqGaps, bool)>,
}

/// The replies that have messages.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
enum Content {
    Messages(#[rkyv(with = with::Map<Shared>)] Vec<SharedMessage>),
    Found(#[rkyv(with = with::Map<with::Map<Shared>>)] Vec<Option<SharedMessage>>),
    Summaries(Vec<Summary>),
    CachedSummaries(Vec<Option<Summary>>),
    Scanned(Box<ScanPage>),
}

impl Content {
    fn summaries(&mut self) -> impl Iterator<Item = &mut Summary> {
        let (all, cached): (&mut [Summary], &mut [Option<Summary>]) = match self {
            Self::Summaries(all) => (all, &mut []),
            Self::CachedSummaries(cached) => (&mut [], cached),
            Self::Messages(_) | Self::Found(_) | Self::Scanned(_) => (&mut [], &mut []),
        };
        all.iter_mut().chain(cached.iter_mut().flatten())
    }

    fn for_each_message(&mut self, visit: impl FnMut((u64, &mut SharedMessage))) {
        match self {
            Self::Messages(messages) => (0..).zip(messages).for_each(visit),
            Self::Found(found) => (0..).zip(found.iter_mut().flatten()).for_each(visit),
            Self::Summaries(_) | Self::CachedSummaries(_) => {
                let recents = self.summaries().flat_map(|summary| &mut summary.recents);
                (0..).zip(recents).for_each(visit);
            }
            Self::Scanned(page) => {
                if let ScanRows::Messages(messages) = &mut page.rows {
                    (0..).zip(messages).for_each(visit);
                }
            }
        }
    }

    fn into_reply(self) -> Reply {
        match self {
            Self::Messages(messages) => Reply::Messages(messages),
            Self::Found(found) => Reply::Found(found),
            Self::Summaries(summaries) => Reply::Summaries(summaries),
            Self::CachedSummaries(summaries) => Reply::CachedSummaries(summaries),
            Self::Scanned(page) => Reply::Scanned(page),
        }
    }
}

impl Reply {
    /// Wraps a reply in [`Self::Revised`] or [`Self::Extended`] if its own encoding would lose
    /// anything.
    #[must_use]
    pub fn pack(self, visibility: Visibility) -> Self {
        #[expect(clippy::wildcard_enum_match_arm, reason = "new replies use `RevisedMessage`")]
        let mut content = match self {
            Self::Messages(messages) => Content::Messages(messages),
            Self::Found(found) => Content::Found(found),
            Self::Summaries(summaries) => Content::Summaries(summaries),
            Self::CachedSummaries(summaries) => Content::CachedSummaries(summaries),
            Self::Scanned(page) => Content::Scanned(page),
            other => return other,
        };
        let mut revisions = Vec::new();
        content.for_each_message(|(position, message)| {
            revisions.extend(message.revision.as_deref().map(|known| (position, known.clone())));
        });
        let skipped = |summary: &mut Summary| (summary.floor, summary.repeats_last);
        let is_extended =
            content.summaries().any(|summary| summary.is_outsider || !summary.gaps.is_empty());
        if revisions.is_empty()
            && !is_extended
            && visibility == Visibility::default()
            && content.summaries().map(skipped).all(|fields| fields == (0, false))
        {
            return content.into_reply();
        }
        let summaries = content.summaries().map(skipped).collect();
        let mut revised = RevisedReply { content, visibility, revisions, summaries };
        if !is_extended {
            return Self::Revised(Box::new(revised));
        }
        let extension = |summary: &mut Summary| (summary.gaps.clone(), summary.is_outsider);
        let summaries = revised.content.summaries().map(extension).collect();
        Self::Extended(Box::new(ExtendedReply { revised, summaries }))
    }

    /// Reverses [`Self::pack`]. Every reader of messages, summaries or streams must call it.
    pub fn unpack(self) -> (Self, Visibility) {
        #[expect(clippy::wildcard_enum_match_arm, reason = "only these wrap another reply")]
        let (revised, extensions) = match self {
            Self::Revised(revised) => (*revised, Vec::new()),
            Self::Extended(extended) => (extended.revised, extended.summaries),
            Self::TimedStreams(timed) => {
                return (Self::Streams(timed.into_views()), Visibility::default());
            }
            other => return (other, Visibility::default()),
        };
        let RevisedReply { mut content, visibility, revisions, summaries } = revised;
        for (summary, fields) in content.summaries().zip(extensions) {
            (summary.gaps, summary.is_outsider) = fields;
        }
        let mut revisions = revisions.into_iter().peekable();
        content.for_each_message(|(position, message)| {
            // A message from this node still has its revision, and is shared with the caches.
            if let Some((_, revision)) = revisions.next_if(|(at, _)| *at == position)
                && message.revision.is_none()
            {
                SharedMessage::make_mut(message).revision = Some(Box::new(revision));
            }
        });
        for (summary, fields) in content.summaries().zip(summaries) {
            (summary.floor, summary.repeats_last) = fields;
        }
        (content.into_reply(), visibility)
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use rkyv::rancor;

    use super::*;
    use crate::model::message::Message;

    /// Each kind of reply, with `second` between two unchanged messages.
    fn replies(second: Message, summary: &Summary) -> [Reply; 5] {
        let messages = Vec::from([Message::example(), second, Message::example()].map(Into::into));
        let summary = Summary { recents: messages.clone(), ..summary.clone() };
        [
            Reply::Messages(messages.clone()),
            Reply::Found(messages.iter().flat_map(|found| [None, Some(found.clone())]).collect()),
            Reply::Summaries(vec![summary.clone(), Summary::default(), summary.clone()]),
            Reply::CachedSummaries(vec![None, Some(summary)]),
            Reply::Scanned(Box::new(ScanPage { rows: ScanRows::Messages(messages), next: None })),
        ]
    }

    #[test]
    fn unchanged_history_uses_released_replies() {
        for reply in replies(Message::example(), &Summary::default()) {
            assert_eq!(reply.clone().pack(Visibility::default()), reply);
        }
    }

    #[test]
    fn each_unarchived_field_survives_encoding() {
        let (plain, none) = (Message::example, Visibility::default());
        let gaps = SeqGaps::new(vec![(1, 9)]).unwrap();
        for (message, summary, visibility) in [
            (plain(), Summary { gaps, floor: 3, ..Summary::default() }, none),
            (plain(), Summary { is_outsider: true, ..Summary::default() }, none),
            (plain().to_deleted(), Summary::default(), none),
            (plain(), Summary { floor: 3, ..Summary::default() }, none),
            (plain(), Summary { repeats_last: true, ..Summary::default() }, none),
            (plain(), Summary::default(), Visibility { floor: 3, ..none }),
            (plain(), Summary::default(), Visibility { needs_reader: true, ..none }),
        ] {
            for reply in replies(message, &summary) {
                let bytes = rkyv::to_bytes::<rancor::Error>(&reply.clone().pack(visibility));
                let decoded = rkyv::from_bytes::<Reply, rancor::Error>(&bytes.unwrap());
                assert_eq!(decoded.unwrap().unpack(), (reply, visibility));
            }
        }
    }
}
