//! Health, node information, connection and documentation routes.

use super::{Ports::Api, Ports::Both, get, post, post_both, routes};
use crate::{
    audit, client_addresses, connection, connection::EndBody, docs, health, manager::Need::Known,
    varz,
};

routes! { System |api, call|
    Alive = get(Api, "/healthz", "200 while the process answers").for_health() => health::alive(),
    Health = get(Api, "/health", "Whether this node can serve").for_health() => health::health(api),
    Ready = get(Api, "/readyz", "Whether this node can serve, with details").for_health()
        => health::ready(api).await,
    Varz = get(Both, "/varz", "Counters, addresses and version; with show=conn connections, too")
        .with("show=conn&conn_limit=20&node_id=0") => varz::varz(api, call).await,
    VarzSetting = get(Both, "/varz/setting", "What is switched on") => varz::setting(api),
    Connz = get(Both, "/connz", "The connections of a node")
        .with("node_id=0&uid=u1&offset=0&limit=20&sort=idleDesc")
        => connection::connz(api, call).await,
    Kick = post_both(Known("connKick"), "/conn/kick", "End a connection with a DISCONNECT")
        .acts("conn_kick", audit::connection)
        .reads::<EndBody>(r#"{"uid":"u1","conn_id":17,"node_id":0}"#)
        => connection::end(api, call, true).await,
    Remove = post_both(Known("connRemove"), "/conn/remove", "End a connection without a word")
        .acts("conn_remove", audit::connection)
        .reads::<EndBody>(r#"{"uid":"u1","conn_id":17,"node_id":0}"#)
        => connection::end(api, call, false).await,
    Where = get(Api, "/route", "Where clients connect; intranet=1: the inner address")
        .with("intranet=0") => client_addresses::route(api, call),
    WhereBatch = post("/route/batch", "Where these users connect")
        .with("intranet=0")
        .reads::<Option<Vec<String>>>(r#"["u1","u2"]"#) => client_addresses::batch(api, call),
    Docs = get(Api, "/docs", "These routes, for people") => docs::index(api),
    DocsFolder = get(Api, "/docs/", "Leads to /docs") => docs::folder(api),
    OpenApi = get(Api, "/docs/openapi.json", "These routes, for programs") => docs::open_api(api),
    DocsHealth = get(Api, "/docs/health", "Whether the documentation is served")
        => docs::health(api),
}
