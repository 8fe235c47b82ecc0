//! The POST routes of the demo port (docs/develop/demo.md#routes).

use futures::future::LocalBoxFuture;
use jindou_core::request::Principal;

use super::{accounts, channels, limits::EDIT_BODY_SIZE_MAX, stream};
use crate::{
    Api,
    backend::{conversation::settings, sync},
    protocol::response::ApiResult,
    request::ApiRequest,
    search,
    state::ApiState,
};

/// The start of every route's path.
const PREFIX: &str = "/demo";

type Handler =
    for<'a> fn(&'a ApiState, &'a Principal, &'a ApiRequest) -> LocalBoxFuture<'a, ApiResult>;

#[derive(Clone, Copy)]
pub(super) enum Action {
    /// The only one without credentials.
    Login,
    /// What an app's backend would do for its user.
    Backend(Handler),
    /// The client API's route with the same path.
    Client,
}

pub(super) struct DemoRoute {
    /// Without [`PREFIX`].
    pub(super) path: &'static str,
    pub(super) action: Action,
    /// The charge to the account's allowance, by how much the request can write.
    pub(super) cost: u32,
    pub(super) body_size_max: usize,
}

const fn route(path: &'static str, cost: u32, action: Action) -> DemoRoute {
    DemoRoute { path, action, cost, body_size_max: Api::DEMO_BODY_SIZE_MAX }
}

static TABLE: &[DemoRoute] = {
    use Action::{Backend, Client, Login};
    &[
        DemoRoute { body_size_max: 1 << 10, ..route("/login", 0, Login) },
        route("/session", 2, Backend(|api, user, req| Box::pin(accounts::session(api, user, req)))),
        route("/lookup", 0, Backend(|api, _, req| Box::pin(channels::look_up(api, req)))),
        route("/open", 4, Backend(|api, user, req| Box::pin(channels::open(api, user, req)))),
        route("/leave", 2, Backend(|api, user, req| Box::pin(channels::leave(api, user, req)))),
        route("/stream", 32, Backend(|api, user, req| Box::pin(stream::write(api, user, req)))),
        route(sync::PATH, 0, Client),
        route("/channel/messagesync", 0, Client),
        route("/messages", 0, Client),
        route(search::PATH, 1, Client),
        route("/conversations/clearUnread", 0, Client),
        route("/conversations/delete", 0, Client),
        route(settings::PATH, 2, Client),
        route("/channel/members", 0, Client),
        route("/channel/typing", 0, Client),
        route("/user/presence", 0, Client),
        route("/message/readed", 0, Client),
        route("/reactions", 2, Client),
        route("/message/revoke", 2, Client),
        DemoRoute { body_size_max: EDIT_BODY_SIZE_MAX, ..route("/message/update", 16, Client) },
    ]
};

pub(super) fn find(path: &str) -> Option<&'static DemoRoute> {
    let path = path.strip_prefix(PREFIX)?;
    TABLE.iter().find(|route| route.path == path)
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use std::collections::BTreeSet;

    use super::*;

    /// Black-box tests take the routes from the manual.
    #[test]
    fn manual_lists_every_route() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/develop/demo.md");
        let manual = std::fs::read_to_string(path).unwrap();
        let listed = manual.split('`').filter_map(|code| code.strip_prefix(PREFIX));
        let listed: BTreeSet<&str> = listed.filter(|path| path.starts_with('/')).collect();
        assert_eq!(listed, TABLE.iter().map(|route| route.path).collect());
    }

    #[test]
    fn client_routes_exist_in_the_client_api() {
        for DemoRoute { path, action, .. } in TABLE {
            let exists = crate::client::routes::find(path).is_some();
            assert_eq!(exists, matches!(action, Action::Client), "{path}");
        }
    }
}
