//! The audit log of admin actions: GET /cluster/audit (docs/reference/manager-api.md#audit-log). The metadata
//! group stores the latest entries, so every node returns the same log.

mod source;

use std::net::IpAddr;

use jindou_core::{
    model::channel_info::kind,
    request::{Reply, Request, Target},
    shard::METADATA_GROUP,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub(crate) use self::source::{BackendRate, Source};
use crate::{
    auth::Caller,
    backend::{
        channel::{
            DeleteBody,
            list::{ListBody, SubscriberBody},
        },
        connection::EndBody,
        ids::is_blank,
        plugin::{BindingBody, UninstallBody},
        room::input::{KickBody, RoomBody},
    },
    cluster::{MigrateBody, ReplaceBody},
    manager::{
        bans::UserBody,
        load_test::{AddBody, StartBody},
    },
    node::plugin::Upload,
    protocol::response::{ApiError, ApiResult, json_response},
    request::{AdminAction, ApiRequest},
    state::ApiState,
};

/// The number of entries retained per list.
const ENTRIES_MAX: u32 = 500;
/// Strings are truncated to this many characters.
const TEXT_MAX: usize = 300;
/// How long an action waits for its audit entry, which cannot commit without a quorum.
const COMMIT_TIMEOUT_MS: u64 = 1_000;
/// The default and maximum page size.
const LIMIT_DEFAULT: usize = 50;
const LIMIT_MAX: usize = 500;

/// A stored admin action.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
struct AuditEntry {
    time: i64,
    user: String,
    address: String,
    act: String,
    target: String,
    detail: String,
    ok: bool,
    msg: String,
}

impl AuditEntry {
    /// Writes the entry to the process log.
    fn log(&self) {
        let Self { user, address, act: action, target, detail, ok, msg, .. } = self;
        let detail = (!detail.is_empty()).then_some(detail);
        let error = (!ok).then_some(msg);
        tracing::info!(user, %address, %action, target, detail, ok, error, "admin action");
    }
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "AuditLogEntry")]
pub(crate) struct EntryJson {
    id: String,
    #[serde(flatten)]
    entry: AuditEntry,
}

/// Describes an action on the slot in the path.
pub(crate) fn slot(req: &ApiRequest) -> (String, String) {
    let detail = match req.parse_body::<MigrateBody>() {
        Ok(body) if body.migrate_to != 0 => format!("{} to {}", body.migrate_from, body.migrate_to),
        Ok(_) | Err(_) => String::new(),
    };
    (format!("slot {}", req.params.text("id")), detail)
}

/// Describes an action on the node in the path.
pub(crate) fn node(req: &ApiRequest) -> (String, String) {
    let addr = req.parse_body::<ReplaceBody>().map(|body| body.addr).unwrap_or_default();
    (format!("node {}", req.params.text("id")), addr)
}

/// Describes an action on a connection.
pub(crate) fn connection(req: &ApiRequest) -> (String, String) {
    let body = req.parse_body::<EndBody>().unwrap_or_default();
    (body.uid, format!("connection {}", body.conn_id))
}

/// Describes an action on a channel.
pub(crate) fn channel(req: &ApiRequest) -> (String, String) {
    let body = req.parse_body::<ListBody>().unwrap_or_default();
    let members = req.parse_body::<SubscriberBody>().unwrap_or_default();
    let uids = body.uids.into_iter().chain(members.subscribers).filter(|uid| !is_blank(uid));
    let uids = uids.collect::<Vec<_>>();
    let only = if members.reset == 1 { "reset to " } else { "" };
    (
        format!("channel {} ({})", body.channel_id, body.channel_type),
        format!("{only}{}", format_uids(&uids)),
    )
}

/// Describes an action that names only a channel, and ignores other fields as its handler does.
pub(crate) fn whole_channel(req: &ApiRequest) -> (String, String) {
    let body = req.parse_body::<DeleteBody>().unwrap_or_default();
    (format!("channel {} ({})", body.channel_id, body.channel_type), String::new())
}

/// Describes a change to a room's settings, without the secret's value (G19).
pub(crate) fn room_update(req: &ApiRequest) -> (String, String) {
    let RoomBody { channel_id, rate, slow_mode, muted, backlog, secret } =
        req.parse_body().unwrap_or_default();
    let muted = muted.map(i64::from);
    let numbers =
        [("rate", rate), ("slow_mode", slow_mode), ("muted", muted), ("backlog", backlog)];
    let numbers =
        numbers.into_iter().filter_map(|(name, value)| Some(format!("{name} {}", value?)));
    let secret =
        secret.map(|secret| if secret.0.is_empty() { "secret removed" } else { "secret set" });
    let changes: Vec<String> = numbers.chain(secret.map(str::to_owned)).collect();
    (room_target(&channel_id), changes.join(", "))
}

/// Describes a kick from a room. The duration comes first, because long strings are truncated.
pub(crate) fn room_kick(req: &ApiRequest) -> (String, String) {
    let KickBody { channel_id, uids, seconds } = req.parse_body().unwrap_or_default();
    let duration = seconds.map(|seconds| format!("{seconds} s, ")).unwrap_or_default();
    (room_target(&channel_id), duration + &format_uids(&uids))
}

fn room_target(id: &str) -> String {
    format!("channel {id} ({})", kind::LIVE)
}

/// Joins uids. The count comes first, because long strings are truncated.
fn format_uids(uids: &[String]) -> String {
    let names = uids.join(", ");
    if uids.len() > 1 { format!("{} users: {names}", uids.len()) } else { names }
}

/// Describes an action on a user.
pub(crate) fn user(req: &ApiRequest) -> (String, String) {
    (req.parse_body::<UserBody>().unwrap_or_default().uid, String::new())
}

/// Describes an action on a user's plugin binding.
pub(crate) fn binding(req: &ApiRequest) -> (String, String) {
    let body = req.parse_body::<BindingBody>().unwrap_or_default();
    (body.uid, format!("plugin {}", body.plugin_no))
}

/// Describes an action on the plugin named in the path or body.
pub(crate) fn plugin(req: &ApiRequest) -> (String, String) {
    let body = req.parse_body::<UninstallBody>().unwrap_or_default();
    let name = Some(body.plugin_no).filter(|name| !name.is_empty());
    let name = name.unwrap_or_else(|| req.params.text("plugin").to_owned());
    (format!("plugin {name}"), format!("node {}", body.node_id))
}

/// Describes a plugin install, with the file's size and digest.
pub(crate) fn upload(req: &ApiRequest) -> (String, String) {
    let detail = match &req.upload {
        Some(Ok(Upload { size, sha256, .. })) => format!("{size} bytes, SHA-256 {sha256}"),
        Some(Err(_)) | None => String::new(),
    };
    (format!("plugin {}", req.query.text("file")), detail)
}

/// Describes an action on a load tester, with its number of simulated users.
pub(crate) fn tester(req: &ApiRequest) -> (String, String) {
    let added = req.parse_body::<AddBody>().unwrap_or_default().addr;
    let StartBody { no, online, .. } = req.parse_body().unwrap_or_default();
    let detail = if online > 0 { format!("{online} online") } else { String::new() };
    (format!("tester {added}{no}"), detail)
}

/// Describes an action on the whole cluster.
pub(crate) fn cluster(_: &ApiRequest) -> (String, String) {
    ("cluster".to_owned(), String::new())
}

/// Truncates to `TEXT_MAX` characters, marking the cut with an ellipsis.
fn truncate(text: &str) -> String {
    match text.char_indices().nth(TEXT_MAX) {
        Some((end, _)) => format!("{}…", text.split_at(end).0),
        None => text.to_owned(),
    }
}

fn caller_name(caller: &Caller) -> &str {
    match caller {
        Caller::User(login) => &login.name,
        Caller::Manager => "managerToken",
        Caller::Local => "local",
        Caller::Plugin => "plugin",
        Caller::Anonymous => "anonymous",
    }
}

impl ApiState {
    /// Records an action in the audit log.
    pub(crate) async fn record_action(
        &self,
        action: AdminAction,
        source: Source,
        req: &ApiRequest,
        result: &ApiResult,
    ) {
        if (action.is_exempt)(req) {
            return;
        }
        let (target, detail) = (action.describe)(req);
        let address: IpAddr = req.client;
        let entry = AuditEntry {
            time: self.node.now().unix_ms,
            user: truncate(caller_name(&req.caller)),
            address: address.to_string(),
            act: action.name.to_owned(),
            target: truncate(&target),
            detail: truncate(&detail),
            ok: result.is_ok(),
            msg: result
                .as_ref()
                .err()
                .map(|error| truncate(&error.to_string()))
                .unwrap_or_default(),
        };
        entry.log();
        // Serializing an entry cannot fail.
        let value = serde_json::to_vec(&entry).unwrap_or_default();
        let request = Request::AppendClusterKey {
            list: source.key_prefix().to_owned(),
            value,
            count_max: ENTRIES_MAX,
        };
        let (now_ms, group) = (self.node.now().mono_ms, Target::RaftGroup(METADATA_GROUP));
        if source == Source::Backend {
            if self.audit_rate.admit(action.name, now_ms) {
                // A backend does not wait for the commit, and so does not depend on this group.
                self.node.request_until(now_ms, group, request).await;
            }
            return;
        }
        let reply = self.node.request_until(now_ms + COMMIT_TIMEOUT_MS, group, request).await;
        if reply != Reply::Done {
            let AuditEntry { user, act: action, target, .. } = entry;
            tracing::warn!(%action, target, user, "failed to write audit entry");
        }
    }

    /// The newest entries of operators; `None` if they cannot be read by the deadline.
    pub(crate) async fn recent_actions(
        &self,
        limit: usize,
        deadline_ms: u64,
    ) -> Option<Vec<EntryJson>> {
        let (source, group) = (Source::Operator, Target::RaftGroup(METADATA_GROUP));
        let reply = self.node.request_until(deadline_ms, group, list_request(source)).await;
        Some(page(decode_list(source, &reply).ok()?, None, limit).0)
    }

    async fn audit_list(&self, source: Source) -> Result<Entries, ApiError> {
        let group = Target::RaftGroup(METADATA_GROUP);
        decode_list(source, &self.node.request(group, list_request(source)).await)
    }
}

fn list_request(source: Source) -> Request {
    Request::ReadClusterKeys { prefix: source.key_prefix().to_owned() }
}

fn decode_list(source: Source, reply: &Reply) -> Result<Entries, ApiError> {
    let Reply::ClusterKeys(retained) = reply else {
        return Err(ApiError::from_reply(reply, ""));
    };
    let entries = retained.iter().filter_map(|(_, value)| decode_entry(value));
    let mut entries: Entries = entries.map(|(number, entry)| (source.id(number), entry)).collect();
    entries.sort_by_key(|(id, _)| std::cmp::Reverse(*id));
    Ok(entries)
}

/// Entries with their IDs, newest first.
type Entries = Vec<(u64, AuditEntry)>;

/// Interleaves two lists by time. Each keeps its order, even if the nodes' clocks differ.
fn merge(first: Entries, second: Entries) -> Entries {
    let (mut merged, mut second) = (Vec::new(), second.into_iter().peekable());
    for (id, entry) in first {
        merged.extend(std::iter::from_fn(|| second.next_if(|(_, other)| other.time > entry.time)));
        merged.push((id, entry));
    }
    merged.extend(second);
    merged
}

/// The entries after the one with the ID `before`, which may have been evicted.
fn page(entries: Entries, before: Option<u64>, limit: usize) -> (Vec<EntryJson>, bool) {
    let was_listed = |(id, _): &(u64, _)| {
        before.is_some_and(|before| Source::of_id(*id) == Source::of_id(before) && *id >= before)
    };
    let start = entries.iter().rposition(was_listed).map_or(0, |last| last + 1);
    let has_more = entries.len() > start + limit;
    let shown = entries.into_iter().skip(start).take(limit);
    (shown.map(|(id, entry)| EntryJson { id: id.to_string(), entry }).collect(), has_more)
}

/// Decodes an entry and the ID that prefixes it.
fn decode_entry(value: &[u8]) -> Option<(u64, AuditEntry)> {
    let (number, entry) = value.split_first_chunk::<8>()?;
    Some((u64::from_le_bytes(*number), serde_json::from_slice(entry).ok()?))
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "AuditLogPage")]
pub(crate) struct AuditJson {
    data: Vec<EntryJson>,
    more: u8,
}

/// GET /cluster/audit.
pub(crate) async fn audit(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let limit = match usize::try_from(req.query.unsigned("limit")) {
        Ok(0) | Err(_) => LIMIT_DEFAULT,
        Ok(limit) => limit.min(LIMIT_MAX),
    };
    let before = Some(req.query.unsigned("before")).filter(|before| *before > 0);
    let entries = match req.query.text("source") {
        "operator" => api.audit_list(Source::Operator).await?,
        "backend" => api.audit_list(Source::Backend).await?,
        "" => {
            merge(api.audit_list(Source::Operator).await?, api.audit_list(Source::Backend).await?)
        }
        _ => return Err(ApiError::Static("source must be operator or backend")),
    };
    let (data, has_more) = page(entries, before, limit);
    Ok(json_response(&AuditJson { data, more: has_more.into() }))
}

#[cfg(test)]
mod tests;
