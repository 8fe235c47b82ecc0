//! The routes through which `jindou backup create` reads a cluster, and the backup status
//! (docs/reference/manager-api.md#backups).
//!
//! A backup has thousands of reads. Only the start of its session is audited;
//! reads present the session's secret.

mod sessions;
#[cfg(test)]
mod tests;
mod view;

use http::{HeaderValue, StatusCode};
use jindou_core::{
    request::{ClusterWrite, Request, Target},
    shard::METADATA_GROUP,
};

pub use self::view::{BackupSummary, BackupView, Backups};
use crate::{
    auth::{Access::Write, BACKUP},
    json::body,
    protocol::{
        response::{ApiError, ApiResult, Status, json_response, ok, write_result},
        types::HttpResponse,
    },
    request::ApiRequest,
    route_spec::{Ports::Manager, get, post_both, routes},
    state::ApiState,
};

/// The error of a read that must be preceded by `/backup/begin` on the same node.
pub const UNKNOWN_BACKUP_SESSION: &str = "unknown backup session";
/// The metadata key with the time of the last successful `jindou backup create`, in decimal Unix ms.
pub const MANUAL_BACKUP_KEY: &str = "backup/manual";
const BODY_SIZE_MAX: usize = 16 << 10;
const BINARY: HeaderValue = HeaderValue::from_static("application/octet-stream");

routes! { |api, req|
    post_both(Write(BACKUP), "/backup/begin", "Start a backup session on this node")
        .audited("backup_begin", describe_begin)
        .without_dry_run()
        .with_body::<BeginBody>(r#"{"session":"REPLACE-WITH-32-RANDOM-CHARACTERS","destination":"/backup"}"#)
        .body_limit(BODY_SIZE_MAX)
        .returns::<Status>("beginBackup") => begin(api, req),
    post_both(Write(BACKUP), "/backup/read", "Read a page within a backup session")
        .with_body::<ReadBody>(r#"{"session":"REPLACE-WITH-32-RANDOM-CHARACTERS","request":""}"#)
        .body_limit(BODY_SIZE_MAX)
        .returns_media("readBackupPage", "application/octet-stream") => read(api, req).await,
    post_both(Write(BACKUP), "/backup/end", "End a backup session and record its outcome")
        .audited("backup_end", describe_end)
        .without_dry_run()
        .with_body::<EndBody>(r#"{"session":"","destination":"/backup","id":"","error":"cancelled"}"#)
        .body_limit(BODY_SIZE_MAX)
        .returns::<Status>("endBackup") => end(api, req).await,
    get(Manager, "/manager/backups", "The backup schedule, its status and its backups")
        .returns::<BackupView>("getBackups") => Ok(json_response(&api.settings.backups.view())),
}

body! {
    BeginBody { session: String, destination: String, }
}

body! {
    ReadBody { session: String, request: String, }
}

body! {
    /// `id` is empty if the backup failed.
    EndBody { session: String, destination: String, id: String, error: String, }
}

fn describe_begin(req: &ApiRequest) -> (String, String) {
    (req.parse_body::<BeginBody>().unwrap_or_default().destination, String::new())
}

fn describe_end(req: &ApiRequest) -> (String, String) {
    let EndBody { destination, id, error, .. } = req.parse_body().unwrap_or_default();
    (destination, if id.is_empty() { format!("failed: {error}") } else { format!("backup {id}") })
}

fn begin(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let BeginBody { session, .. } = req.parse_body()?;
    if !(32..=128).contains(&session.len()) {
        return Err(ApiError::Static("session must have 32 to 128 random characters"));
    }
    api.settings.backups.sessions.begin(session, &req.caller, api.node.now().mono_ms);
    Ok(ok())
}

async fn read(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let ReadBody { session, request } = req.parse_body()?;
    if !api.settings.backups.sessions.renew(&session, &req.caller, api.node.now().mono_ms) {
        return Err(ApiError::Static(UNKNOWN_BACKUP_SESSION));
    }
    let response = api.node.read_for_backup(request).await.map_err(ApiError::Other)?;
    Ok(HttpResponse::text(StatusCode::OK, BINARY, response))
}

async fn end(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let EndBody { session, id, .. } = req.parse_body()?;
    api.settings.backups.sessions.end(&session);
    if id.is_empty() {
        return Ok(ok());
    }
    let value = api.node.now().unix_ms.to_string().into_bytes();
    let entries = vec![ClusterWrite { key: MANUAL_BACKUP_KEY.to_owned(), value, if_absent: false }];
    let request = Request::WriteClusterKeys { entries };
    write_result(&api.node.request(Target::RaftGroup(METADATA_GROUP), request).await, "")
}
