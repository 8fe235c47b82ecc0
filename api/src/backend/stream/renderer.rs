//! Renders stored messages together with the state of their streams.

use std::{collections::BTreeMap, rc::Rc};

use bytes::Bytes;
use futures::future::join_all;
use jindou_core::{
    model::{
        id::RaftGroupId,
        message::{Message, SharedMessage},
        stream::{STREAMS_PER_READ_MAX, StreamKey, StreamView, SubstreamView},
    },
    request::{Reply, Request, Target},
};
use serde::{Serialize, Serializer, ser::SerializeSeq as _};

use super::json::{Detail, render_with_stream};
use crate::{
    backend::message::{
        json_cache::MessageJsonCache,
        object::{self, MessageJson},
    },
    json::Verbatim,
    protocol::response::ApiError,
    state::Messaging,
};

/// The stream bytes per response. Beyond this, messages omit snapshots and text, and
/// `event_sync_hint` directs clients to eventsync.
const STREAMS_SIZE_MAX: usize = 16 << 20;

/// Renders a response's messages, with stream state or from the JSON cache.
#[derive(Debug)]
pub(crate) struct MessageRenderer {
    pub(super) views: BTreeMap<StreamKey, StreamView>,
    cache: Rc<MessageJsonCache>,
    /// The user whose peer names a person channel; empty if the receiver does.
    reader: String,
}

impl MessageRenderer {
    /// Reads the streams of those messages that may have one.
    pub(crate) async fn load<'a>(
        api: &Messaging,
        messages: impl IntoIterator<Item = &'a SharedMessage>,
    ) -> Result<Self, ApiError> {
        let mut by_raft_group: BTreeMap<RaftGroupId, Vec<StreamKey>> = BTreeMap::new();
        for message in messages.into_iter().filter(|message| message.is_stream()) {
            let key = key_of(message);
            let raft_group = api.node.raft_group_of(&key.channel.id);
            by_raft_group.entry(raft_group).or_default().push(key);
        }
        let cache = api.message_cache.clone();
        let mut streams = Self { views: BTreeMap::new(), cache, reader: String::new() };
        // A stream's text appears twice in a response.
        let mut left = STREAMS_SIZE_MAX.min(api.response_size_max() / 2);
        let requests = by_raft_group.into_iter().map(|(raft_group, keys)| async move {
            // Each Raft group is read sequentially, in replies that fit on a link.
            read_all(api, raft_group, keys).await
        });
        for found in join_all(requests).await {
            for (key, mut view) in found? {
                match left.checked_sub(view.size()) {
                    Some(rest) => left = rest,
                    None => view.substreams.iter_mut().for_each(clear_contents),
                }
                streams.views.insert(key, view);
            }
        }
        Ok(streams)
    }

    /// Applies the setting `peerChannelIdOn`.
    pub(crate) fn for_reader(self, api: &Messaging, reader: &str) -> Self {
        Self { reader: api.peer_reader(reader).into(), ..self }
    }

    /// Renders a message with its stream state.
    pub(crate) fn render<'a>(&'a self, message: &'a Message, detail: Detail) -> MessageJson<'a> {
        let json = match self.view_of(message) {
            Some(view) => render_with_stream(message, view, detail),
            None => MessageJson::new(message),
        };
        json.for_peer(&self.reader)
    }

    fn view_of(&self, message: &Message) -> Option<&StreamView> {
        message.is_stream().then(|| self.views.get(&key_of(message))).flatten()
    }

    /// Renders one message on serialization, using the cache.
    pub(crate) fn render_one<'a>(
        &'a self,
        message: &'a SharedMessage,
        detail: Detail,
    ) -> RenderedMessage<'a> {
        RenderedMessage { message, streams: self, detail }
    }

    /// Renders a list of messages on serialization.
    pub(crate) fn render_all<'a>(
        &'a self,
        messages: &'a [SharedMessage],
        detail: Detail,
    ) -> RenderedMessages<'a> {
        RenderedMessages { messages, streams: self, detail }
    }
}

/// Messages that are rendered during serialization.
pub(crate) struct RenderedMessages<'a> {
    messages: &'a [SharedMessage],
    streams: &'a MessageRenderer,
    detail: Detail,
}

impl RenderedMessages<'_> {
    /// The first `count` messages.
    pub(crate) fn first(&self, count: usize) -> Self {
        let messages = self.messages.get(..count).unwrap_or(self.messages);
        Self { messages, ..*self }
    }

    /// The approximate JSON size.
    pub(crate) fn size(&self) -> usize {
        // A stream's text appears twice.
        let of_stream = |message| self.streams.view_of(message).map_or(0, |view| 2 * view.size());
        self.messages.iter().map(|message| object::size(message) + of_stream(message)).sum()
    }
}

impl Serialize for RenderedMessages<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut list = serializer.serialize_seq(Some(self.messages.len()))?;
        for message in self.messages {
            list.serialize_element(&self.streams.render_one(message, self.detail))?;
        }
        list.end()
    }
}

/// A message that is rendered during serialization.
pub(crate) struct RenderedMessage<'a> {
    message: &'a SharedMessage,
    streams: &'a MessageRenderer,
    detail: Detail,
}

impl Serialize for RenderedMessage<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { message, streams, detail } = *self;
        let cached = || streams.cache.get_or_insert(message, &streams.reader);
        match (!message.is_stream()).then(cached).flatten() {
            Some(text) => Verbatim(&text).serialize(serializer),
            None => streams.render(message, detail).serialize(serializer),
        }
    }
}

fn key_of(message: &Message) -> StreamKey {
    StreamKey::new(message.channel.clone(), message.client_msg_no.clone())
}

pub(super) fn clear_contents(substream: &mut SubstreamView) {
    substream.state.snapshot = jindou_core::model::stream::SnapshotSource::None;
    substream.text.clear();
    (substream.live, substream.stored) = (Bytes::new(), Bytes::new());
}

/// Reads streams from one Raft group, dropping contents beyond the size limit.
pub(super) async fn read_all(
    api: &Messaging,
    raft_group: RaftGroupId,
    mut keys: Vec<StreamKey>,
) -> Result<Vec<(StreamKey, StreamView)>, ApiError> {
    keys.sort_unstable();
    keys.dedup();
    let (mut found, mut size) = (Vec::new(), 0_usize);
    while !keys.is_empty() {
        let count = keys.len().min(STREAMS_PER_READ_MAX);
        let part: Vec<StreamKey> = keys.iter().take(count).cloned().collect();
        let reply = api
            .node
            .request(Target::RaftGroup(raft_group), Request::Streams { streams: part })
            .await;
        let (reply, _) = reply.unpack();
        let Reply::Streams(views) = reply else {
            return Err(ApiError::from_reply(&reply, ""));
        };
        if views.is_empty() || views.len() > count {
            return Err(ApiError::Internal);
        }
        for (key, mut view) in keys.drain(..views.len()).zip(views) {
            size = size.saturating_add(view.size());
            if size > STREAMS_SIZE_MAX {
                view.substreams.iter_mut().for_each(clear_contents);
            }
            found.push((key, view));
        }
    }
    Ok(found)
}
