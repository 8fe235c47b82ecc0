//! Login routes, and routes served only on the manager port.

use super::{Ports::Manager, Row, get, post_both, routes};
use crate::{
    manager::{self, LoginBody, Need::Nothing},
    message::whereabouts,
    metrics, overview, samples, why,
};

/// The login body limit. It is small because the route is unauthenticated.
const LOGIN_SIZE_MAX: usize = 4 << 10;

routes! { Manager |api, call|
    Login = post_both(Nothing, "/manager/login", "A token for a manager user")
        .reads::<LoginBody>(r#"{"username":"guest","password":"guest"}"#)
        .up_to(LOGIN_SIZE_MAX) => manager::login(api, call).await,
    Logout = post_both(Nothing, "/manager/logout", "End this log-in")
        => manager::logout(api, call).await,
    Metrics = get(Manager, "/metrics", "Metrics for Prometheus") => Ok(metrics::metrics(api).await),
    Overview = get(Manager, "/manager/overview", "How the cluster is, at a glance")
        => overview::overview(api).await,
    Why = get(Manager, "/manager/why", "What keeps a user from sending to a channel")
        .with("uid=u1&channel_id=g1&channel_type=2") => why::why(api, call).await,
    Message = get(Manager, "/manager/message", "Where a message is, and who has read it")
        .with("client_msg_no=n1&message_id=0&channel_id=g1&channel_type=2")
        => whereabouts::message(api, call).await,
    Samples = get(Manager, "/manager/samples", "What charts show, of all nodes")
        .with("range=300&node_id=1001&names=connections,users") => samples::samples(api, call).await,
    AppSeries = get(Manager, "/metrics/app", "Charts of v2: packets and users")
        .with("latest=300&node_id=1001") => samples::app(api, call).await,
    ClusterSeries = get(Manager, "/metrics/cluster", "Charts of v2: traffic between nodes")
        .with("latest=300") => samples::cluster(api, call).await,
    SystemSeries = get(Manager, "/metrics/system", "Charts of v2: bytes, memory, CPU")
        .with("latest=300") => samples::system(api, call).await,
}

pub(super) const PAGES: &[Row] = &[
    get(Manager, "/web", "Leads to /web/").shows(manager::page),
    get(Manager, "/web/", "The manager's pages").shows(manager::page),
    get(Manager, "/web/{*path}", "The same, and their files")
        .with("path=logo.png")
        .shows(manager::page),
];
