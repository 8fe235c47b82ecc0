//! Login routes, and routes served only on the manager port.

use crate::{
    auth::{
        self,
        Access::{Unrestricted, Write},
        LinkJson, LoginBody, LoginJson,
    },
    manager::{
        audit, config,
        diagnostics::{send_check, trace},
        overview, web_ui,
    },
    metrics::{self, samples},
    protocol::response::{ApiError, Status},
    route_spec::{
        Ports::{Both, Manager},
        RouteSpec, get, post_both, routes,
    },
};

/// The login body limit. It is small because the route is unauthenticated.
const LOGIN_SIZE_MAX: usize = 4 << 10;

routes! { |api, req|
    post_both(Unrestricted, "/manager/login", "Log in as a manager user, or with a link").for_guests()
        .with_body::<LoginBody>(r#"{"username":"guest","password":"guest"}"#)
        .body_limit(LOGIN_SIZE_MAX)
        .returns::<LoginJson>("logIn") => auth::login(api, req).await,
    post_both(Unrestricted, "/manager/logout", "Log out").for_guests()
        .returns::<Status>("logOut") => auth::logout(api, req).await,
    post_both(Write("*"), "/manager/link", "Create a link that logs in as an administrator")
        .audited("login_link", audit::cluster)
        .without_dry_run()
        .returns::<LinkJson>("createLoginLink") => auth::create_link(api, req).await,
    get(Manager, "/metrics", "Metrics for Prometheus").for_guests()
        .returns_media("getManagerMetrics", "text/plain") => Ok(metrics::metrics(api).await),
    get(Manager, "/manager/overview", "Cluster overview").for_guests()
        .returns::<overview::OverviewJson<'_>>("getOverview")
        => overview::overview(api, req).await,
    get(Manager, "/manager/config", "Effective settings of all nodes, without secrets")
        .returns::<config::ConfigJson>("getClusterSettings") => config::config(api).await,
    get(Manager, "/manager/why", "Diagnose why a user cannot send to a channel")
        .with("uid=u1&channel_id=g1&channel_type=2")
        .returns::<send_check::DiagnosisJson>("diagnoseSend")
        => send_check::diagnose(api, req).await.map_err(ApiError::for_read),
    get(Both, "/manager/message", "Find a message, and what became of it for a recipient")
        .with("from_uid=u1&channel_id=g1&channel_type=2&time=&client_msg_no=n1&message_id=0&uid=u2")
        .returns::<trace::MessagesJson<'_>>("traceMessage")
        => trace::message(api, req).await.map_err(ApiError::for_read),
    get(Manager, "/manager/samples", "Chart samples of all nodes").for_guests()
        .with("range=300&node_id=1001&names=connections,users")
        .returns::<samples::SamplesJson>("getChartSamples") => samples::samples(api, req).await,
    get(Manager, "/metrics/app", "Charts of v2: packets and users").for_guests()
        .with("latest=300&node_id=1001")
        .returns::<Vec<samples::AppPoint>>("getAppCharts") => samples::app(api, req).await,
    get(Manager, "/metrics/cluster", "Charts of v2: traffic between nodes").for_guests()
        .with("latest=300")
        .returns::<Vec<samples::ClusterPoint>>("getClusterCharts")
        => samples::cluster(api, req).await,
    get(Manager, "/metrics/system", "Charts of v2: bytes, memory, CPU").for_guests()
        .with("latest=300")
        .returns::<Vec<samples::SystemPoint>>("getSystemCharts") => samples::system(api, req).await,
}

pub(crate) const PAGES: &[RouteSpec] = &[
    get(Manager, "/web", "Redirects to /web/")
        .for_guests()
        .redirects("redirectToManagerUi")
        .with_page(web_ui::page),
    get(Manager, "/web/", "Manager web UI")
        .for_guests()
        .returns_media("getManagerUi", "text/html")
        .with_page(web_ui::page),
    get(Manager, "/web/{*path}", "Web UI pages and assets")
        .for_guests()
        .with("path=logo.png")
        .returns_media("getManagerUiFile", "*/*")
        .with_page(web_ui::page),
];
