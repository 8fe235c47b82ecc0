//! The routes of the client API, each with its authorization rule.

use crate::{
    backend::{change, conversation, message, presence, sync},
    route_spec::{Handler, RouteSpec, post, routes},
    search::{self, SearchBody, SearchResponse},
    state::Messaging,
};

/// What a route's handler may request. Every rule allows reads of channels, which their leaders
/// authorize. [`super::gate`] denies whatever else a rule does not list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    /// The user's conversations, without unreadable channels.
    Conversations,
    /// The user's command messages and cursors.
    Commands,
    /// A search of the user's readable channels.
    Search,
    /// Read access.
    Read,
    /// Read access. Changes only the user's own view of the channel.
    Mark,
    /// Membership of a group. Shows whether its members are online.
    Members,
    /// Shows the presence of those who have written to the user.
    Presence,
    /// Read and send access.
    Typing,
    /// Read and send access.
    React,
    /// Read and send access, authorship, `editTime` and moderation.
    Edit,
    /// Read access. A removal for everyone also needs authorship and `recallTime`.
    Remove,
}

impl Rule {
    /// Whether the body names one channel. Otherwise the request reads many.
    pub(crate) fn has_channel(self) -> bool {
        !matches!(self, Self::Conversations | Self::Commands | Self::Search | Self::Presence)
    }
}

/// A POST route.
#[derive(Debug)]
pub(crate) struct ClientRoute {
    /// Shared with the API port.
    pub(crate) spec: &'static RouteSpec,
    pub(crate) rule: Rule,
    pub(crate) handler: Handler<Messaging>,
}

impl ClientRoute {
    /// The largest request body, in bytes.
    pub(crate) fn body_size_max(&self) -> usize {
        if self.spec.path == sync::PATH { sync::BODY_SIZE_MAX } else { super::BODY_SIZE_MAX }
    }
}

pub(crate) static TABLE: &[ClientRoute] = {
    use Rule::{
        Commands, Conversations, Edit, Mark, Members, Presence, React, Read, Remove, Search, Typing,
    };
    &[
        route(sync::PATH, Conversations),
        route("/conversation/sync", Conversations),
        route("/message/sync", Commands),
        route("/message/syncack", Commands),
        route(search::PATH, Search),
        route("/channel/messagesync", Read),
        route("/messages", Read),
        route("/channel/messageupdates", Read),
        route("/message/extra/sync", Read),
        route("/reaction/sync", Read),
        route("/message/pinned/sync", Read),
        route("/message/receipt", Read),
        route("/conversations/clearUnread", Mark),
        route("/conversations/setUnread", Mark),
        route("/conversations/delete", Mark),
        route(conversation::settings::PATH, Mark),
        route("/message/readed", Mark),
        route("/message/offset", Mark),
        route("/channel/members", Members),
        route("/user/presence", Presence),
        route("/channel/typing", Typing),
        route("/reactions", React),
        route("/message/update", Edit),
        route("/message/revoke", Remove),
        route("/message/delete", Remove),
    ]
};

// The API port's search route may be served by a plugin instead.
routes! { messaging |api, req|
    post(search::PATH, search::SUMMARY)
        .with_body::<SearchBody>(search::EXAMPLE)
        .with_content_epoch()
        .returns::<SearchResponse>("searchMessages")
        => search::search(api, req).await,
}

/// Looks up a route's declaration at compile time.
const fn route(path: &str, rule: Rule) -> ClientRoute {
    let mut groups: &[&'static [RouteSpec]] = &[
        ROUTES,
        message::routes::ROUTES,
        change::routes::ROUTES,
        conversation::routes::ROUTES,
        presence::routes::ROUTES,
    ];
    while let [group, other_groups @ ..] = groups {
        let mut specs: &'static [RouteSpec] = group;
        while let [spec, other_specs @ ..] = specs {
            // `==` is not available at compile time.
            if spec.path.eq_ignore_ascii_case(path)
                && let Some(handler) = spec.messaging
            {
                return ClientRoute { spec, rule, handler };
            }
            specs = other_specs;
        }
        groups = other_groups;
    }
    panic!("no messaging route has this path")
}

pub(crate) fn find(path: &str) -> Option<&'static ClientRoute> {
    TABLE.iter().find(|route| route.spec.path == path)
}

/// The declarations, for the OpenAPI document.
pub(crate) fn specs() -> impl Iterator<Item = &'static RouteSpec> {
    TABLE.iter().map(|route| route.spec)
}
