//! Login routes, and routes served only on the manager port.

use crate::{
    auth::{self, Access::Unrestricted, LoginBody},
    manager::{
        config,
        diagnostics::{message_status, send_check},
        overview, web_ui,
    },
    metrics::{self, samples},
    protocol::response::ApiError,
    route_spec::{Ports::Manager, RouteSpec, get, post_both, routes},
};

/// The login body limit. It is small because the route is unauthenticated.
const LOGIN_SIZE_MAX: usize = 4 << 10;

routes! { |api, req|
    post_both(Unrestricted, "/manager/login", "Log in as a manager user")
        .with_body::<LoginBody>(r#"{"username":"guest","password":"guest"}"#)
        .body_limit(LOGIN_SIZE_MAX) => auth::login(api, req).await,
    post_both(Unrestricted, "/manager/logout", "Log out")
        => auth::logout(api, req).await,
    get(Manager, "/metrics", "Metrics for Prometheus") => Ok(metrics::metrics(api).await),
    get(Manager, "/manager/overview", "Cluster overview")
        => overview::overview(api).await,
    get(Manager, "/manager/config", "Effective settings of all nodes, without secrets")
        => config::config(api).await,
    get(Manager, "/manager/why", "Diagnose why a user cannot send to a channel")
        .with("uid=u1&channel_id=g1&channel_type=2")
        => send_check::diagnose(api, req).await.map_err(ApiError::for_read),
    get(Manager, "/manager/message", "Delivery and read status of a message")
        .with("client_msg_no=n1&message_id=0&channel_id=g1&channel_type=2")
        => message_status::message(api, req).await.map_err(ApiError::for_read),
    get(Manager, "/manager/samples", "Chart samples of all nodes")
        .with("range=300&node_id=1001&names=connections,users") => samples::samples(api, req).await,
    get(Manager, "/metrics/app", "Charts of v2: packets and users")
        .with("latest=300&node_id=1001") => samples::app(api, req).await,
    get(Manager, "/metrics/cluster", "Charts of v2: traffic between nodes")
        .with("latest=300") => samples::cluster(api, req).await,
    get(Manager, "/metrics/system", "Charts of v2: bytes, memory, CPU")
        .with("latest=300") => samples::system(api, req).await,
}

pub(crate) const PAGES: &[RouteSpec] = &[
    get(Manager, "/web", "Redirects to /web/").with_page(web_ui::page),
    get(Manager, "/web/", "Manager web UI").with_page(web_ui::page),
    get(Manager, "/web/{*path}", "Web UI pages and assets")
        .with("path=logo.png")
        .with_page(web_ui::page),
];
