//! Health, node information, connection and documentation routes.

use super::{
    Ports::{Api, Both},
    get, post, post_both, routes,
};
use crate::{
    auth::Access::WriteOrAnonymous,
    backend::{
        client_addresses,
        connection::{self, EndBody},
    },
    docs, health,
    manager::audit,
    metrics::varz,
};

routes! { System |api, call|
    Alive = get(Api, "/healthz", "Liveness check").for_health() => health::alive(),
    Health = get(Api, "/health", "Whether this node can serve").for_health() => health::health(api),
    Ready = get(Api, "/readyz", "Whether this node can serve, with details").for_health()
        => health::ready(api).await,
    Varz = get(Both, "/varz", "Counters, addresses and version; with show=conn connections, too")
        .with("show=conn&conn_limit=20&node_id=0") => varz::varz(api, call).await,
    VarzSetting = get(Both, "/varz/setting", "Enabled features") => varz::setting(api),
    Connz = get(Both, "/connz", "The connections of a node")
        .with("node_id=0&uid=u1&offset=0&limit=20&sort=idleDesc")
        => connection::connz(api, call).await,
    Kick = post_both(WriteOrAnonymous("connKick"), "/conn/kick", "Send DISCONNECT and close a connection")
        .audited("conn_kick", audit::connection)
        .with_body::<EndBody>(r#"{"uid":"u1","conn_id":17,"node_id":0}"#)
        => connection::close(api, call, true).await,
    Remove = post_both(WriteOrAnonymous("connRemove"), "/conn/remove", "Close a connection without DISCONNECT")
        .audited("conn_remove", audit::connection)
        .with_body::<EndBody>(r#"{"uid":"u1","conn_id":17,"node_id":0}"#)
        => connection::close(api, call, false).await,
    Where = get(Api, "/route", "Client addresses; intranet=1 returns the internal one")
        .with("intranet=0") => client_addresses::route(api, call),
    WhereBatch = post("/route/batch", "Client addresses for a list of users")
        .with("intranet=0")
        .with_body::<Option<Vec<String>>>(r#"["u1","u2"]"#) => client_addresses::batch(api, call),
    Docs = get(Api, "/docs", "API reference as HTML") => docs::index(api),
    DocsRedirect = get(Api, "/docs/", "Redirects to /docs") => docs::redirect_to_index(api),
    OpenApi = get(Api, "/docs/openapi.json", "API reference as OpenAPI") => docs::open_api(api),
    DocsHealth = get(Api, "/docs/health", "Whether the documentation is served")
        => docs::health(api),
}
