//! The audit log of admin actions: GET /cluster/audit (docs/http-api.md#audit-list). The metadata
//! group stores the latest entries, so every node returns the same log.

use std::net::IpAddr;

use jindou_core::{
    request::{Reply, Request, Target},
    shard::CLUSTER_SLOT,
};
use serde::{Deserialize, Serialize};

use crate::{
    api::{Api, Call},
    channel::list::{ListBody, SubscriberBody},
    cluster::{MigrateBody, ReplaceBody},
    connection::EndBody,
    flag::UserBody,
    ids::is_blank,
    manager::Caller,
    plugin::{BindingBody, UninstallBody, install::Upload},
    response::{ApiResult, Refusal, value},
    stress::{AddBody, StartBody},
};

/// The key prefix of audit entries.
const LIST: &str = "audit/";
/// The number of entries retained.
const KEPT_MAX: u32 = 500;
/// Strings are truncated to this many characters.
const TEXT_MAX: usize = 300;
/// How long an action waits for its audit entry, which cannot commit without a quorum.
const WAIT_MS_MAX: u64 = 1_000;
/// The default and maximum page size.
const LIMIT_DEFAULT: usize = 50;
const LIMIT_MAX: usize = 500;

/// Returns the target and detail of an action.
pub(crate) type Tell = fn(&Call) -> (String, String);

/// Describes a route for the audit log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Act {
    pub(crate) name: &'static str,
    pub(crate) tell: Tell,
}

/// A stored admin action.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Entry {
    time: i64,
    user: String,
    address: String,
    act: String,
    target: String,
    detail: String,
    ok: bool,
    msg: String,
}

impl Entry {
    /// Formats the entry for the process log.
    fn line(&self) -> String {
        let Self { user, address, act, target, detail, ok, msg, .. } = self;
        let detail = if detail.is_empty() { String::new() } else { format!(" detail={detail:?}") };
        let outcome = if *ok { "ok=true".to_owned() } else { format!("ok=false error={msg:?}") };
        format!("admin action user={user:?} address={address} action={act} target={target:?}{detail} {outcome}")
    }
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct EntryJson {
    id: String,
    #[serde(flatten)]
    entry: Entry,
}

/// Describes an action on the slot in the path.
pub(crate) fn slot(call: &Call) -> (String, String) {
    let detail = match call.read::<MigrateBody>() {
        Ok(body) if body.migrate_to != 0 => format!("{} to {}", body.migrate_from, body.migrate_to),
        Ok(_) | Err(_) => String::new(),
    };
    (format!("slot {}", call.params.text("id")), detail)
}

/// Describes an action on the node in the path.
pub(crate) fn node(call: &Call) -> (String, String) {
    let addr = call.read::<ReplaceBody>().map(|body| body.addr).unwrap_or_default();
    (format!("node {}", call.params.text("id")), addr)
}

/// Describes an action on a connection.
pub(crate) fn connection(call: &Call) -> (String, String) {
    let body = call.read::<EndBody>().unwrap_or_default();
    (body.uid, format!("connection {}", body.conn_id))
}

/// Describes an action on a channel.
pub(crate) fn channel(call: &Call) -> (String, String) {
    let body = call.read::<ListBody>().unwrap_or_default();
    let members = call.read::<SubscriberBody>().unwrap_or_default();
    let uids = body.uids.into_iter().chain(members.subscribers).filter(|uid| !is_blank(uid));
    let uids = uids.collect::<Vec<_>>();
    let only = if members.reset == 1 { "reset to " } else { "" };
    (
        format!("channel {} ({})", body.channel_id, body.channel_type),
        format!("{only}{}", names(&uids)),
    )
}

/// Joins uids. The count comes first, because long strings are truncated.
fn names(uids: &[String]) -> String {
    let names = uids.join(", ");
    if uids.len() > 1 { format!("{} users: {names}", uids.len()) } else { names }
}

/// Describes an action on a user.
pub(crate) fn user(call: &Call) -> (String, String) {
    (call.read::<UserBody>().unwrap_or_default().uid, String::new())
}

/// Describes an action on a user's plugin binding.
pub(crate) fn binding(call: &Call) -> (String, String) {
    let body = call.read::<BindingBody>().unwrap_or_default();
    (body.uid, format!("plugin {}", body.plugin_no))
}

/// Describes an action on the plugin named in the path or body.
pub(crate) fn plugin(call: &Call) -> (String, String) {
    let body = call.read::<UninstallBody>().unwrap_or_default();
    let name = Some(body.plugin_no).filter(|name| !name.is_empty());
    let name = name.unwrap_or_else(|| call.params.text("plugin").to_owned());
    (format!("plugin {name}"), format!("node {}", body.node_id))
}

/// Describes a plugin install, with the file's size and digest.
pub(crate) fn upload(call: &Call) -> (String, String) {
    let detail = match &call.upload {
        Some(Ok(Upload { size, sha256, .. })) => format!("{size} bytes, SHA-256 {sha256}"),
        Some(Err(_)) | None => String::new(),
    };
    (format!("plugin {}", call.query.text("file")), detail)
}

/// Describes an action on a load tester, with its number of simulated users.
pub(crate) fn tester(call: &Call) -> (String, String) {
    let added = call.read::<AddBody>().unwrap_or_default().addr;
    let StartBody { no, online, .. } = call.read().unwrap_or_default();
    let detail = if online > 0 { format!("{online} online") } else { String::new() };
    (format!("tester {added}{no}"), detail)
}

/// Describes a forced recovery from quorum loss.
pub(crate) fn cluster(_: &Call) -> (String, String) {
    ("cluster".to_owned(), String::new())
}

/// Truncates to `TEXT_MAX` characters, marking the cut with an ellipsis.
fn short(text: &str) -> String {
    match text.char_indices().nth(TEXT_MAX) {
        Some((end, _)) => format!("{}…", text.split_at(end).0),
        None => text.to_owned(),
    }
}

fn who(caller: &Caller) -> Option<&str> {
    match caller {
        Caller::User(login) => Some(&login.name),
        Caller::Manager => Some("managerToken"),
        Caller::Local => Some("local"),
        Caller::Plugin => Some("plugin"),
        Caller::Anyone => None,
    }
}

impl Api {
    /// Records an action in the audit log if the caller is identified.
    pub(crate) async fn note_act(&self, act: Act, call: &Call, result: &ApiResult) {
        let Some(user) = who(&call.caller) else { return };
        let (target, detail) = (act.tell)(call);
        let address: IpAddr = call.client;
        let entry = Entry {
            time: self.node.now().unix_ms,
            user: short(user),
            address: address.to_string(),
            act: act.name.to_owned(),
            target: short(&target),
            detail: short(&detail),
            ok: result.is_ok(),
            msg: result
                .as_ref()
                .err()
                .map(|refusal| short(&refusal.to_string()))
                .unwrap_or_default(),
        };
        self.node.note(&entry.line());
        // Serializing an entry cannot fail.
        let value = serde_json::to_vec(&entry).unwrap_or_default();
        let request =
            Request::AppendClusterKey { list: LIST.to_owned(), value, count_max: KEPT_MAX };
        let until_ms = self.node.now().mono_ms + WAIT_MS_MAX;
        let reply = self.node.ask_by(until_ms, Target::Slot(CLUSTER_SLOT), request).await;
        if reply != Reply::Done {
            let Entry { user, act, target, .. } = entry;
            self.node.warn(&format!("failed to write audit entry action={act} target={target:?} user={user:?}"));
        }
    }

    /// The newest entries, optionally before a given ID, and whether more exist.
    pub(crate) async fn acts(
        &self,
        before: Option<u64>,
        limit: usize,
    ) -> Result<(Vec<EntryJson>, bool), Refusal> {
        let request = Request::ReadClusterKeys { prefix: LIST.to_owned() };
        let reply = self.node.ask(Target::Slot(CLUSTER_SLOT), request).await;
        let Reply::ClusterKeys(kept) = reply else { return Err(Refusal::by(&reply, "")) };
        let mut acts: Vec<(u64, Entry)> =
            kept.iter().filter_map(|(_, value)| read(value)).collect();
        acts.retain(|(number, _)| before.is_none_or(|before| *number < before));
        acts.sort_by_key(|(number, _)| std::cmp::Reverse(*number));
        let has_more = acts.len() > limit;
        let shown = acts.into_iter().take(limit);
        let shown = shown.map(|(number, entry)| EntryJson { id: number.to_string(), entry });
        Ok((shown.collect(), has_more))
    }
}

/// Decodes an entry and the ID that prefixes it.
fn read(value: &[u8]) -> Option<(u64, Entry)> {
    let (number, entry) = value.split_first_chunk::<8>()?;
    Some((u64::from_le_bytes(*number), serde_json::from_slice(entry).ok()?))
}

#[derive(Serialize)]
struct AuditJson {
    data: Vec<EntryJson>,
    more: u8,
}

/// GET /cluster/audit.
pub(crate) async fn audit(api: &Api, call: &Call) -> ApiResult {
    let limit = match usize::try_from(call.query.unsigned("limit")) {
        Ok(0) | Err(_) => LIMIT_DEFAULT,
        Ok(limit) => limit.min(LIMIT_MAX),
    };
    let before = Some(call.query.unsigned("before")).filter(|before| *before > 0);
    let (data, has_more) = api.acts(before, limit).await?;
    Ok(value(&AuditJson { data, more: has_more.into() }))
}

#[cfg(test)]
mod tests;
