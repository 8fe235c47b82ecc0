//! The reactions, pin and read count in a message object.

use jindou_core::model::{
    change::{Details, DetailsQuery, Page, Query, ReactionCount},
    id::ChannelId,
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{
    backend::{
        change::{error::unexpected, query},
        message::object::MessageJson,
    },
    protocol::response::ApiError,
    state::Messaging,
};

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ReactionCount")]
pub(crate) struct ReactionJson<'a> {
    emoji: &'a str,
    /// The users who chose it.
    count: u64,
    /// Whether the reader is one of them.
    mine: bool,
}

impl<'a> MessageJson<'a> {
    pub(crate) fn with_details(mut self, details: &'a Details) -> Self {
        let json = |it: &'a ReactionCount| ReactionJson {
            emoji: &it.emoji,
            count: it.count,
            mine: it.is_own,
        };
        self.reactions = details.reactions.iter().map(json).collect();
        (self.is_pinned, self.readed_count) = (details.is_pinned.into(), details.read_count);
        self
    }
}

/// The details of the first of these messages, up to half of the response's size limit.
pub(crate) async fn fetch(
    api: &Messaging,
    reader: &str,
    channel: &ChannelId,
    seqs: &[u64],
) -> Result<Vec<Details>, ApiError> {
    let (mut details, mut size) = (Vec::new(), 0);
    while let Some(rest @ [_, ..]) = seqs.get(details.len()..)
        && size < api.response_size_max() / 2
    {
        let asked =
            DetailsQuery { channel: channel.clone(), reader: reader.into(), seqs: rest.to_vec() };
        let page = query(api, channel, Query::Details(Box::new(asked))).await?;
        let Page::Details(page) = page else { return Err(unexpected()) };
        size += page.iter().map(Details::size).sum::<usize>();
        details.extend(page);
    }
    Ok(details)
}
