//! Load test routes.

use crate::{
    auth::{
        Access::{self, Write},
        VIEW,
    },
    manager::{
        audit,
        load_test::{self, AddBody, ReportJson, StartBody, TesterBody, TesterJson, templates},
    },
    protocol::response::Status,
    route_spec::{Ports::Both, RouteSpec, Switch::Stress, get, post_both, routes},
};

const TESTER: &str = r#"{"no":"t1"}"#;
const TASK: &str = r#"{"no":"t1","online":100,"p2p":{"count":50,"msg_rate":60}}"#;

/// Load test actions require the `stress` permission on both ports.
const fn action(name: &'static str, path: &'static str, summary: &'static str) -> RouteSpec {
    post_both(Write("stress"), path, summary).audited(name, audit::tester)
}

routes! { |api, req|
    get(Both, "/stress/infoList", "Load testers and their status")
        .when(Stress)
        .returns::<Vec<TesterJson>>("listLoadTesters") => load_test::list(api).await,
    get(Both, "/stress/templates", "Load test templates")
        .when(Stress)
        .returns::<Vec<templates::Template>>("listLoadTestTemplates") => templates::list(),
    action("stress_add", "/stress/add", "Add a tester")
        .with_body::<AddBody>(r#"{"addr":"http://10.0.0.9:9466"}"#)
        .when(Stress)
        .returns::<Status>("addLoadTester") => load_test::add(api, req).await,
    action("stress_remove", "/stress/remove", "Remove a tester")
        .with_body::<TesterBody>(TESTER)
        .when(Stress)
        .returns::<Status>("removeLoadTester") => load_test::remove(api, req).await,
    action("stress_start", "/stress/start", "Start a load test against this cluster")
        .with_body::<StartBody>(TASK)
        .when(Stress)
        .returns::<Status>("startLoadTest") => load_test::start(api, req).await,
    action("stress_stop", "/stress/stop", "Stop a load test")
        .with_body::<TesterBody>(TESTER)
        .when(Stress)
        .returns::<Status>("stopLoadTest") => load_test::stop(api, req).await,
    post_both(Access::Read(VIEW), "/stress/report", "Load test results")
        .with_body::<TesterBody>(TESTER)
        .when(Stress)
        .returns::<ReportJson>("getLoadTestReport") => load_test::report(api, req).await,
}
