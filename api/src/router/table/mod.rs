//! The route table of the API and manager ports (docs/reference/http-api.md). It drives dispatch,
//! permissions, documentation and fuzzing.
//!
//! To add a route, write its handler and add a row.

mod acts;
mod channels;
mod cluster;
mod conversations;
mod data;
mod find;
mod import;
mod later;
mod manager;
mod messages;
mod plugins;
mod row;
mod stress;
mod system;
mod users;

#[cfg(test)]
mod tests;

use futures::future::LocalBoxFuture;

use self::row::{get, post, post_both, post_manager, routes};
pub(crate) use self::{
    acts::{CHANNELS, USERS},
    find::{Params, RouteMatch, Routes},
    row::{Endpoint, Ports, RouteSpec, Verb},
};
use crate::{
    api::{Api, ApiRequest},
    protocol::response::ApiResult,
};

/// Identifies a route's handler within its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Handler {
    System(system::Route),
    Users(users::Route),
    Channels(channels::Route),
    Messages(messages::Route),
    Conversations(conversations::Route),
    Plugins(plugins::Route),
    Import(import::Route),
    Cluster(cluster::Route),
    Data(data::Route),
    Manager(manager::Route),
    Acts(acts::Route),
    Stress(stress::Route),
}

/// All routes, grouped for the documentation.
pub(crate) static GROUPS: &[(&str, &[RouteSpec])] = &[
    ("System", system::ROWS),
    ("Users", users::ROWS),
    ("Channels", channels::ROWS),
    ("Messages", messages::ROWS),
    ("Conversations", conversations::ROWS),
    ("Tags and plugins", plugins::ROWS),
    ("Import", import::ROWS),
    ("Cluster", cluster::ROWS),
    ("Search", data::ROWS),
    ("Manager", manager::ROWS),
    ("Admin actions", acts::ROWS),
    ("Load tests (require the stress setting)", stress::ROWS),
    ("Manager web UI", manager::PAGES),
    ("Not implemented", later::ROWS),
];

/// All routes.
pub(crate) fn rows() -> impl Iterator<Item = &'static RouteSpec> {
    GROUPS.iter().flat_map(|(_, rows)| rows.iter())
}

impl Handler {
    /// Runs the handler on a request whose body has been read.
    pub(crate) fn dispatch<'a>(
        self,
        api: &'a Api,
        call: &'a ApiRequest,
    ) -> LocalBoxFuture<'a, ApiResult> {
        match self {
            Self::System(route) => route.answer(api, call),
            Self::Users(route) => route.answer(api, call),
            Self::Channels(route) => route.answer(api, call),
            Self::Messages(route) => route.answer(api, call),
            Self::Conversations(route) => route.answer(api, call),
            Self::Plugins(route) => route.answer(api, call),
            Self::Import(route) => route.answer(api, call),
            Self::Cluster(route) => route.answer(api, call),
            Self::Data(route) => route.answer(api, call),
            Self::Manager(route) => route.answer(api, call),
            Self::Acts(route) => route.answer(api, call),
            Self::Stress(route) => route.answer(api, call),
        }
    }
}
