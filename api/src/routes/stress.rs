//! Load test routes.

use super::{Ports::Both, Row, get, post_both, routes, row::Switch::Stress};
use crate::{
    audit,
    manager::{Need, Need::Always, VIEW},
    stress::{self, AddBody, StartBody, TesterBody},
};

const TESTER: &str = r#"{"no":"t1"}"#;
const TASK: &str = r#"{"no":"t1","online":100,"p2p":{"count":50,"msg_rate":60}}"#;

/// Load test actions require the `stress` permission on both ports.
const fn act(name: &'static str, path: &'static str, summary: &'static str) -> Row {
    post_both(Always("stress"), path, summary).acts(name, audit::tester)
}

routes! { Stress |api, call|
    List = get(Both, "/stress/infoList", "Load testers and their status")
        .when(Stress) => stress::list(api).await,
    Templates = get(Both, "/stress/templates", "Load test templates")
        .when(Stress) => stress::templates(),
    Add = act("stress_add", "/stress/add", "Add a tester")
        .reads::<AddBody>(r#"{"addr":"http://10.0.0.9:9466"}"#)
        .when(Stress) => stress::add(api, call).await,
    Remove = act("stress_remove", "/stress/remove", "Remove a tester")
        .reads::<TesterBody>(TESTER)
        .when(Stress) => stress::remove(api, call).await,
    Start = act("stress_start", "/stress/start", "Start a load test against this cluster")
        .reads::<StartBody>(TASK)
        .when(Stress) => stress::start(api, call).await,
    Stop = act("stress_stop", "/stress/stop", "Stop a load test")
        .reads::<TesterBody>(TESTER)
        .when(Stress) => stress::stop(api, call).await,
    Report = post_both(Need::Read(VIEW), "/stress/report", "Load test results")
        .reads::<TesterBody>(TESTER)
        .when(Stress) => stress::report(api, call).await,
}
