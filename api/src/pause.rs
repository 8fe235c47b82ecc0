//! What a cluster holds back after a restore (docs/operate/restore.md#pauses), and
//! during a migration (docs/migrate/import.md).
//!
//! A node has a restore's pauses before it serves, from its data directory or from the member that
//! admits it. A key in the metadata group ends a pause on all nodes, and also starts those of writes and logins.

use std::sync::atomic::{AtomicU8, Ordering};

use jindou_core::{
    request::{ClusterWrite, Failure, Reply, Request, Target},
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

/// Followed by the name of a pause. The value is 1 once it has ended. A restore discards all `cluster/` keys.
const ENDED_PREFIX: &str = "cluster/unpaused/";

/// Besides health checks and metrics, the routes that are served while clients are paused. None
/// returns users' content.
const STATUS_ROUTES: [&str; 11] = [
    "/cluster/info",
    "/cluster/nodes",
    "/cluster/unpause/{name}",
    "/manager/config",
    "/manager/erasures",
    "/manager/link",
    "/manager/login",
    "/manager/logout",
    "/manager/overview",
    "/manager/samples",
    "/varz",
];

/// Something that can be paused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pause {
    /// Clients and backends, until the restored erasures are done.
    Clients,
    /// The retention policies of the cluster and of all channels.
    Retention,
    /// A drill: everything that could reach production.
    Integrations,
    /// Writes and retention policies, which would spoil `jindou import --follow`.
    Writes,
    /// Clients and backends, until this node has converted WuKongIM's directory.
    Conversion,
    /// Clients and the client API, because lost removals may have revived members and tokens.
    Logins,
}

impl Pause {
    pub const ALL: [Self; 6] = [
        Self::Clients,
        Self::Retention,
        Self::Integrations,
        Self::Writes,
        Self::Conversion,
        Self::Logins,
    ];
    /// Those that reject clients and backends.
    pub const SUSPENDING: [Self; 2] = [Self::Clients, Self::Conversion];

    /// Whether it is kept in the data directory, and passed on to nodes that join.
    pub fn is_stored_locally(self) -> bool {
        !matches!(self, Self::Writes | Self::Conversion | Self::Logins)
    }

    /// Used in routes, metrics, files and between nodes.
    pub fn name(self) -> &'static str {
        match self {
            Self::Clients => "clients",
            Self::Retention => "retention",
            Self::Integrations => "integrations",
            Self::Writes => "writes",
            Self::Conversion => "conversion",
            Self::Logins => "logins",
        }
    }

    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|pause| pause.name() == name)
    }

    /// The pause that a key of the metadata group names, and whether it is active.
    pub fn from_key(key: &str, value: &[u8]) -> Option<(Self, bool)> {
        Some((Self::from_name(key.strip_prefix(ENDED_PREFIX)?)?, value == [0]))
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
            Self::Writes => {
                "writes are rejected until the final pass of `jindou import --follow`; to abandon \
                 the import, run `jindou cluster unpause writes`"
            }
            Self::Conversion => {
                "clients and backends are rejected until WuKongIM's data is converted and \
                 verified; the log shows the progress"
            }
            Self::Logins => {
                "users cannot log in, because removed members and revoked tokens may be back; \
                 repeat recent removals through the API, then run `jindou cluster unpause logins`"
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

    /// Returns whether that is a change.
    pub fn set(&self, pause: Pause, is_active: bool) -> bool {
        let old = match is_active {
            true => self.0.fetch_or(pause.bit(), Ordering::AcqRel),
            false => self.0.fetch_and(!pause.bit(), Ordering::AcqRel),
        };
        (old & pause.bit() != 0) != is_active
    }

    /// Why clients and backends are rejected, if they are.
    pub fn suspension(&self) -> Option<&'static str> {
        Pause::SUSPENDING.into_iter().find(|pause| self.contains(*pause)).map(Pause::advice)
    }

    /// For the routes whose requests the importer also sends. Shards reject all other writes.
    pub(crate) fn admit_write(&self) -> Result<(), ApiError> {
        if self.contains(Pause::Writes) { Err(unavailable(Failure::WritesPaused)) } else { Ok(()) }
    }

    /// Rejects a route that could return content that is incomplete or about to be erased.
    pub(crate) fn admit(&self, route: &RouteSpec) -> Result<(), ApiError> {
        let Some(reason) = self.suspension() else { return Ok(()) };
        let is_admitted = route.is_health
            || route.path.starts_with("/metrics")
            || STATUS_ROUTES.contains(&route.path)
            || (route.verb, route.path) == (Verb::Get, "/user/erase");
        if is_admitted { Ok(()) } else { Err(unavailable(reason)) }
    }
}

/// Starts or ends a pause on all nodes.
pub(crate) async fn set(api: &ApiState, pause: Pause, is_active: bool) -> Result<(), ApiError> {
    let key = [ENDED_PREFIX, pause.name()].concat();
    let entries = vec![ClusterWrite { key, value: vec![u8::from(!is_active)], if_absent: false }];
    let request = Request::WriteClusterKeys { entries };
    let reply = api.node.request(Target::RaftGroup(METADATA_GROUP), request).await;
    if reply == Reply::Done { Ok(()) } else { Err(from_reply(&reply)) }
}

/// POST /cluster/unpause/{name}.
pub(crate) async fn unpause(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let pause = Pause::from_name(req.params.text("name"));
    let pause = pause.ok_or_else(|| {
        invalid("expected logins, retention, integrations, clients, writes or conversion")
    })?;
    if let Some(response) = dry_run_action(req) {
        return response;
    }
    set(api, pause, false).await.map(|()| ok())
}

pub(crate) fn describe(req: &ApiRequest) -> (String, String) {
    ("cluster".to_owned(), req.params.text("name").to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Fixture;

    #[test]
    fn recovery_and_restore_write_the_key_of_logins() {
        let key = jindou_core::entry::LOGINS_UNPAUSED_KEY;
        assert_eq!(Pause::from_key(key, &[0]), Some((Pause::Logins, true)));
    }

    #[test]
    fn paused_clients_get_status_but_no_content() {
        let fixture = Fixture::with_responder(|_, _| Reply::Done);
        fixture.api.state.settings.pauses.set(Pause::Clients, true);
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
