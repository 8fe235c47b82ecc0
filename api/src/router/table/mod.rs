//! The route table of the API and manager ports (docs/reference/http-api.md). It drives dispatch,
//! permissions, documentation and fuzzing.
//!
//! To add a route, write its handler and declare it in the `routes.rs` beside it.

mod unimplemented;

use crate::{
    backend, cluster, docs, manager, retention,
    route_spec::{Ports::Api, RouteGroup, RouteSpec, get, routes},
};

/// All routes, grouped for the documentation.
pub(crate) static GROUPS: &[RouteGroup] = &[
    ("System", backend::system_routes::ROUTES),
    ("Users", backend::user::routes::ROUTES),
    ("Channels", backend::channel::routes::ROUTES),
    ("Rooms", backend::room::routes::ROUTES),
    ("Messages", backend::message::routes::ROUTES),
    ("Message changes", backend::change::routes::ROUTES),
    ("Retention and erasure", retention::routes::ROUTES),
    ("Conversations", backend::conversation::routes::ROUTES),
    ("Members and presence", backend::presence::routes::ROUTES),
    ("Tags and plugins", backend::plugin::routes::ROUTES),
    ("Import", backend::import::routes::ROUTES),
    ("Cluster", cluster::routes::ROUTES),
    ("Backups", manager::backups::ROUTES),
    ("Search", manager::search::routes::ROUTES),
    ("Manager", manager::routes::ROUTES),
    ("Admin actions", manager::admin_routes::ROUTES),
    ("Room administration", manager::rooms::routes::ROUTES),
    ("Load tests (require the stress setting)", manager::load_test::routes::ROUTES),
    ("Documentation", ROUTES),
    ("Manager web UI", manager::routes::PAGES),
    ("Not implemented", unimplemented::ROUTES),
];

/// All routes.
pub(crate) fn all_routes() -> impl Iterator<Item = &'static RouteSpec> {
    GROUPS.iter().flat_map(|(_, routes)| routes.iter())
}

// The documentation routes are declared here because they read the table.
routes! { |api, req|
    get(Api, "/docs", "API reference as HTML")
        .returns_media("getDocs", "text/html") => docs::index(api, GROUPS),
    get(Api, "/docs/", "Redirects to /docs")
        .redirects("redirectToDocs") => docs::redirect_to_index(api),
    get(Api, "/docs/openapi.json", "API reference as OpenAPI")
        .returns::<serde_json::Value>("getOpenApiDocument") => docs::open_api(api, GROUPS),
    get(Api, "/docs/health", "Whether the documentation is served")
        .returns::<docs::DocsHealthJson>("getDocsHealth") => docs::health(api),
}

#[cfg(test)]
mod tests;
