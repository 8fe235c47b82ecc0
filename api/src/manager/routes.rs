//! Login routes, and routes served only on the manager port.

use super::{Ports::Manager, RouteSpec, get, post_both, routes};
use crate::{
    auth::{self, Access::Unrestricted, LoginBody},
    manager::{
        diagnostics::{message_status, send_check},
        overview,
    },
    metrics::{self, samples},
};

/// The login body limit. It is small because the route is unauthenticated.
const LOGIN_SIZE_MAX: usize = 4 << 10;

routes! { Manager |api, call|
    Login = post_both(Unrestricted, "/manager/login", "Log in as a manager user")
        .with_body::<LoginBody>(r#"{"username":"guest","password":"guest"}"#)
        .body_limit(LOGIN_SIZE_MAX) => auth::login(api, call).await,
    Logout = post_both(Unrestricted, "/manager/logout", "Log out")
        => auth::logout(api, call).await,
    Metrics = get(Manager, "/metrics", "Metrics for Prometheus") => Ok(metrics::metrics(api).await),
    Overview = get(Manager, "/manager/overview", "Cluster overview")
        => overview::overview(api).await,
    SendCheck = get(Manager, "/manager/why", "Diagnose why a user cannot send to a channel")
        .with("uid=u1&channel_id=g1&channel_type=2") => send_check::diagnose(api, call).await,
    Message = get(Manager, "/manager/message", "Delivery and read status of a message")
        .with("client_msg_no=n1&message_id=0&channel_id=g1&channel_type=2")
        => message_status::message(api, call).await,
    Samples = get(Manager, "/manager/samples", "Chart samples of all nodes")
        .with("range=300&node_id=1001&names=connections,users") => samples::samples(api, call).await,
    AppSeries = get(Manager, "/metrics/app", "Charts of v2: packets and users")
        .with("latest=300&node_id=1001") => samples::app(api, call).await,
    ClusterSeries = get(Manager, "/metrics/cluster", "Charts of v2: traffic between nodes")
        .with("latest=300") => samples::cluster(api, call).await,
    SystemSeries = get(Manager, "/metrics/system", "Charts of v2: bytes, memory, CPU")
        .with("latest=300") => samples::system(api, call).await,
}

pub(super) const PAGES: &[RouteSpec] = &[
    get(Manager, "/web", "Redirects to /web/").with_page(auth::page),
    get(Manager, "/web/", "Manager web UI").with_page(auth::page),
    get(Manager, "/web/{*path}", "Web UI pages and assets")
        .with("path=logo.png")
        .with_page(auth::page),
];
