//! What a restored cluster holds back (docs/operate/backup-and-recovery.md#pauses).
//!
//! Only a restore starts a pause. A node has its pauses before it serves, from its data directory
//! or from the member that admits it. A key in the metadata group ends one on all nodes.

use std::sync::atomic::{AtomicU8, Ordering};

use jindou_core::{
    request::{ClusterWrite, Reply, Request, Target},
    shard::METADATA_GROUP,
};

use crate::{
    backend::change::error::{from_reply, invalid, unavailable},
    manager::dry_run::dry_run_action,
    protocol::response::{ApiError, ApiResult, ok},
    request::ApiRequest,
    route_spec::{RouteSpec, Verb},
    state::ApiState,
};

/// Followed by the name of a pause that has ended. A restore discards all `cluster/` keys.
const ENDED_PREFIX: &str = "cluster/unpaused/";

/// Besides health checks and metrics, the routes that are served while clients are paused. None
/// returns users' content.
const STATUS_ROUTES: [&str; 10] = [
    "/cluster/info",
    "/cluster/nodes",
    "/cluster/unpause/{name}",
    "/manager/config",
    "/manager/erasures",
    "/manager/login",
    "/manager/logout",
    "/manager/overview",
    "/manager/samples",
    "/varz",
];

/// Something that a restore can pause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pause {
    /// Clients and backends, until the restored erasures are done.
    Clients,
    /// The retention policies of the cluster and of all channels.
    Retention,
    /// A drill: everything that could reach production.
    Integrations,
}

impl Pause {
    pub const ALL: [Self; 3] = [Self::Clients, Self::Retention, Self::Integrations];

    /// Used in routes, metrics, files and between nodes.
    pub fn name(self) -> &'static str {
        match self {
            Self::Clients => "clients",
            Self::Retention => "retention",
            Self::Integrations => "integrations",
        }
    }

    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|pause| pause.name() == name)
    }

    /// The pause that a key of the metadata group ends.
    pub fn ended_by(key: &str) -> Option<Self> {
        Self::from_name(key.strip_prefix(ENDED_PREFIX)?)
    }

    /// The effect, and how to end it.
    pub fn advice(self) -> &'static str {
        match self {
            Self::Clients => {
                "clients and backends are rejected until the restored erasures are done; this \
                 ends by itself"
            }
            Self::Retention => {
                "retention policies trim nothing after the restore; review them, then run \
                 `jindou cluster unpause retention`"
            }
            Self::Integrations => {
                "this is a drill with its own manager token, and without webhooks, hooks, the \
                 datasource, plugins and scheduled backups; to apply those settings, run \
                 `jindou cluster unpause integrations`"
            }
        }
    }

    fn bit(self) -> u8 {
        1 << self as u8
    }
}

/// A node's active pauses, shared by all its threads.
#[derive(Debug, Default)]
pub struct Pauses(AtomicU8);

impl Pauses {
    pub fn contains(&self, pause: Pause) -> bool {
        self.0.load(Ordering::Acquire) & pause.bit() != 0
    }

    pub fn list(&self) -> Vec<Pause> {
        Pause::ALL.into_iter().filter(|pause| self.contains(*pause)).collect()
    }

    pub fn set(&self, pauses: &[Pause]) {
        self.0.store(pauses.iter().fold(0, |bits, pause| bits | pause.bit()), Ordering::Release);
    }

    /// Rejects a route that could return content that is about to be erased.
    pub(crate) fn admit(&self, route: &RouteSpec) -> Result<(), ApiError> {
        let is_admitted = !self.contains(Pause::Clients)
            || route.is_health
            || route.path.starts_with("/metrics")
            || STATUS_ROUTES.contains(&route.path)
            || (route.verb, route.path) == (Verb::Get, "/user/erase");
        if is_admitted { Ok(()) } else { Err(unavailable(Pause::Clients.advice())) }
    }
}

/// Ends a pause on all nodes.
pub(crate) async fn end(api: &ApiState, pause: Pause) -> Result<(), ApiError> {
    let key = [ENDED_PREFIX, pause.name()].concat();
    let entries = vec![ClusterWrite { key, value: vec![1], if_absent: false }];
    let request = Request::WriteClusterKeys { entries };
    let reply = api.node.request(Target::RaftGroup(METADATA_GROUP), request).await;
    if reply == Reply::Done { Ok(()) } else { Err(from_reply(&reply)) }
}

/// POST /cluster/unpause/{name}.
pub(crate) async fn unpause(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let pause = Pause::from_name(req.params.text("name"));
    let pause = pause.ok_or_else(|| invalid("expected retention, integrations or clients"))?;
    if let Some(response) = dry_run_action(req) {
        return response;
    }
    end(api, pause).await.map(|()| ok())
}

pub(crate) fn describe(req: &ApiRequest) -> (String, String) {
    ("cluster".to_owned(), req.params.text("name").to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Fixture;

    #[test]
    fn paused_clients_get_status_but_no_content() {
        let fixture = Fixture::with_responder(|_, _| Reply::Done);
        fixture.api.state.settings.pauses.set(&[Pause::Clients]);
        let is_rejected =
            |(status, body): (u16, String)| status == 503 && body.contains("restored erasures");
        assert!(is_rejected(fixture.post("/channel/messagesync", "{}")));
        assert!(is_rejected(fixture.post("/user/erase", "{}")));
        assert!(is_rejected(fixture.get("/cluster/messages")));
        for path in ["/healthz", "/cluster/info", "/user/erase?uid=u1"] {
            assert!(!is_rejected(fixture.get(path)), "{path}");
        }
        assert_eq!(fixture.post("/cluster/unpause/clients", "").0, 200);
        assert_eq!(fixture.post("/cluster/unpause/all", "").0, 400);
    }
}
