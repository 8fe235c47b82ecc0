//! Requests on behalf of the client API's users. The channel's leader derives each rule from the
//! request itself, so a caller cannot choose a weaker one.

use rkyv::{Archive, Deserialize, Serialize};

use super::{ReadAs, Request, Selection};
use crate::{
    entry::AsStr,
    model::{
        change::{Change, Operation, Query},
        channel_info::kind,
        id::{ChannelId, Name},
        row::SummaryQuery,
        stream::StreamKey,
    },
    protocol::reason_code::Code,
    release::format,
};

/// Why a user's request was rejected. Nothing has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Denial {
    Unauthenticated,
    /// A banned user, another author, or a channel that is absent or unreadable.
    Forbidden,
    WindowExpired,
    /// The SENDACK code that the user's message to the channel would get.
    SendRejected(Code),
}

/// What a user presents with each request.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Credentials {
    #[rkyv(with = AsStr)]
    pub uid: Name,
    pub device_flag: u8,
    pub proof: Proof,
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Proof {
    /// A registered token or a JWT, as sent.
    Token {
        #[rkyv(with = AsStr)]
        token: Name,
        /// Whether a JWT must name its device flag.
        requires_flag_claim: bool,
    },
    /// A JWT that the requesting node has verified.
    Jwt {
        /// See [`crate::model::jwt::TokenGrant::issued_ms`].
        issued_ms: Option<i64>,
    },
}

impl Credentials {
    pub fn new(uid: Name, device_flag: u8, token: Name, requires_flag_claim: bool) -> Self {
        Self { uid, device_flag, proof: Proof::Token { token, requires_flag_claim } }
    }
}

/// An authenticated user, and how long after sending a message they may change it.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Principal {
    #[rkyv(with = AsStr)]
    pub uid: Name,
    /// From [`super::Reply::Authenticated`].
    pub send_ban: bool,
    pub edit_window_ms: u64,
    pub recall_window_ms: u64,
}

/// A request that is served only if its user may read every channel that it names.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Authorized {
    pub principal: Principal,
    pub request: ChannelRequest,
}

/// The [`Request`]s that a user may make. The user replaces any reader or actor in them.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum ChannelRequest {
    LastSeq(ChannelId),
    Read(ChannelId, Selection),
    /// Never denied: the summary of an unreadable channel has nothing but `is_outsider`.
    Summaries(Vec<SummaryQuery>),
    /// Likewise.
    CachedSummaries(Vec<SummaryQuery>),
    Streams(Vec<StreamKey>),
    Query(Query),
    Change(Change),
    Typing(ChannelId),
}

/// What a request requires besides read access.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rule {
    /// The user must be allowed to send to the channel.
    pub(crate) sends: bool,
    /// The user must have sent every message, less than this many ms ago.
    pub(crate) author_window_ms: Option<u64>,
}

impl Principal {
    /// Wraps a request, which keeps its target and its reply. `None` if no user may make it.
    pub fn authorize(&self, request: Request) -> Option<Request> {
        #[expect(clippy::wildcard_enum_match_arm, reason = "everything else is forbidden")]
        let request = match request {
            Request::LastSeq { channel } => ChannelRequest::LastSeq(channel),
            Request::Messages { channel, first, last, count_max, from_start } => {
                let range = Selection::Range { first, last, count_max, from_start };
                ChannelRequest::Read(channel, range)
            }
            Request::Find { channel, selectors } => {
                ChannelRequest::Read(channel, Selection::Find(selectors))
            }
            Request::ReadAs(read) => ChannelRequest::Read(read.channel, read.selection),
            Request::Summaries { items, .. } => ChannelRequest::Summaries(items),
            Request::CachedSummaries { items, .. } => ChannelRequest::CachedSummaries(items),
            Request::Streams { streams } => ChannelRequest::Streams(streams),
            Request::Query(query) => ChannelRequest::Query(*query),
            Request::Change(change) => ChannelRequest::Change(*change),
            Request::Typing { channel, .. } => ChannelRequest::Typing(channel),
            _ => return None,
        };
        let authorized = Authorized { principal: self.clone(), request };
        authorized.rule().map(|_| Request::Authorized(Box::new(authorized)))
    }
}

impl Authorized {
    /// The request that is served once it has been authorized.
    pub fn into_request(self) -> Request {
        let uid = self.principal.uid;
        match self.request {
            ChannelRequest::LastSeq(channel) => Request::LastSeq { channel },
            ChannelRequest::Read(channel, selection) => {
                Request::ReadAs(Box::new(ReadAs { reader: uid, channel, selection }))
            }
            ChannelRequest::Summaries(items) => Request::Summaries { uid, items },
            ChannelRequest::CachedSummaries(items) => Request::CachedSummaries { uid, items },
            ChannelRequest::Streams(streams) => Request::Streams { streams },
            ChannelRequest::Query(mut query) => {
                if let Query::Updates(feed)
                | Query::Extras(feed)
                | Query::Reactions(feed)
                | Query::Pins(feed) = &mut query
                {
                    feed.reader = uid;
                } else if let Query::Details(details) = &mut query {
                    details.reader = uid;
                }
                Request::Query(Box::new(query))
            }
            ChannelRequest::Change(change) => {
                Request::Change(Box::new(Change { actor: uid, ..change }))
            }
            ChannelRequest::Typing(channel) => Request::Typing { channel, uid },
        }
    }

    /// `None` if no user may make the request.
    pub(crate) fn rule(&self) -> Option<Rule> {
        let Principal { edit_window_ms, recall_window_ms, .. } = self.principal;
        match &self.request {
            ChannelRequest::LastSeq(_)
            | ChannelRequest::Read(..)
            | ChannelRequest::Summaries(_)
            | ChannelRequest::CachedSummaries(_)
            | ChannelRequest::Streams(_)
            | ChannelRequest::Query(
                Query::State(_)
                | Query::Updates(_)
                | Query::Extras(_)
                | Query::Reactions(_)
                | Query::Pins(_)
                | Query::Details(_)
                | Query::Receipt { .. },
            ) => Some(Rule::default()),
            ChannelRequest::Query(Query::Members(members)) => {
                (members.channel.kind == kind::GROUP).then(Rule::default)
            }
            ChannelRequest::Query(_) => None,
            ChannelRequest::Typing(_) => Some(Rule { sends: true, author_window_ms: None }),
            ChannelRequest::Change(change) => match change.operation {
                Operation::MarkRead { .. }
                | Operation::Clear { .. }
                | Operation::Configure(_)
                | Operation::Delete { for_all: false, .. } => Some(Rule::default()),
                Operation::React { .. } => Some(Rule { sends: true, author_window_ms: None }),
                Operation::Edit { .. } | Operation::RewrittenEdit(_) => {
                    Some(Rule { sends: true, author_window_ms: Some(edit_window_ms) })
                }
                Operation::Revoke { .. } | Operation::Delete { for_all: true, .. } => {
                    Some(Rule { sends: false, author_window_ms: Some(recall_window_ms) })
                }
                Operation::Pin { .. }
                | Operation::Trim { .. }
                | Operation::SetPolicy(_)
                | Operation::Maintain { .. }
                | Operation::Erase { .. }
                | Operation::EraseStreams { .. }
                | Operation::Import(_) => None,
            },
        }
    }
}

impl ChannelRequest {
    /// The first entry format that has it.
    pub(crate) fn format(&self) -> u8 {
        match self {
            Self::LastSeq(_)
            | Self::Read(..)
            | Self::Summaries(_)
            | Self::CachedSummaries(_)
            | Self::Streams(_) => format::RELEASED,
            Self::Query(query) => query.format(),
            Self::Change(change) => change.operation.format(),
            Self::Typing(_) => format::RELEASE_0_6,
        }
    }

    /// The channels that it names, without consecutive repetitions.
    pub(crate) fn channels(&self) -> Vec<&ChannelId> {
        let mut channels: Vec<&ChannelId> = match self {
            Self::LastSeq(channel) | Self::Read(channel, _) | Self::Typing(channel) => {
                vec![channel]
            }
            Self::Summaries(items) | Self::CachedSummaries(items) => {
                items.iter().map(|item| &item.channel).collect()
            }
            Self::Streams(keys) => keys.iter().map(|key| &key.channel).collect(),
            Self::Query(query) => query.channel().into_iter().collect(),
            Self::Change(change) => vec![&change.channel],
        };
        channels.dedup();
        channels
    }
}
