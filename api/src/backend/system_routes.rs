//! Health, node information, connection and client address routes.

use crate::{
    auth::Access::WriteOrAnonymous,
    backend::{
        client_addresses,
        connection::{self, EndBody},
    },
    health,
    manager::audit,
    metrics::varz,
    protocol::response::Status,
    route_spec::{
        Ports::{Api, Both},
        get, post, post_both, routes,
    },
};

routes! { |api, req|
    get(Api, "/healthz", "Liveness check").for_health()
        .returns::<health::HealthJson>("checkLiveness") => health::alive(),
    get(Api, "/health", "Whether this node can serve").for_health()
        .returns::<health::HealthJson>("checkHealth") => health::health(api),
    get(Api, "/readyz", "Whether this node can serve, with details").for_health()
        .returns::<health::ReadyJson>("checkReadiness") => health::ready(api).await,
    get(Both, "/varz", "Counters, addresses and version; with show=conn connections, too")
        .with("show=conn&conn_limit=20&node_id=0")
        .returns::<varz::VarzJson<'_>>("getNodeStats") => varz::varz(api, req).await,
    get(Both, "/varz/setting", "Enabled features").for_guests()
        .returns::<varz::SettingJson>("getNodeFeatures") => varz::setting(api),
    get(Both, "/connz", "The connections of a node")
        .with("node_id=0&uid=u1&offset=0&limit=20&sort=idleDesc")
        .returns::<connection::ConnzJson>("listConnections") => connection::connz(api, req).await,
    post_both(WriteOrAnonymous("connKick"), "/conn/kick", "Send DISCONNECT and close a connection")
        .audited("conn_kick", audit::connection)
        .with_body::<EndBody>(r#"{"uid":"u1","conn_id":17,"node_id":0}"#)
        .returns::<Status>("kickConnection") => connection::close(api, req, true).await,
    post_both(WriteOrAnonymous("connRemove"), "/conn/remove", "Close a connection without DISCONNECT")
        .audited("conn_remove", audit::connection)
        .with_body::<EndBody>(r#"{"uid":"u1","conn_id":17,"node_id":0}"#)
        .returns::<Status>("removeConnection") => connection::close(api, req, false).await,
    get(Api, "/route", "Client addresses; intranet=1 returns the internal one")
        .with("intranet=0")
        .returns::<client_addresses::AddressesJson<'_>>("getAddresses")
        => client_addresses::route(api, req),
    post("/route/batch", "Client addresses for a list of users")
        .with("intranet=0")
        .with_body::<Option<Vec<String>>>(r#"["u1","u2"]"#)
        .returns::<Vec<client_addresses::BatchAddressesJson<'_>>>("getAddressesForUsers")
        => client_addresses::batch(api, req),
}
