//! Removal of messages and of a history's prefix (docs/reference/http-api.md#recall-and-delete).

use jindou_core::model::change::{Changed, Operation};
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    error::unexpected,
    input::{Scope, channel_body, flag, message_ids, parse, parse_strict, positive},
    submit,
};
use crate::{
    backend::ids::read_channel,
    json::Decimal,
    manager::dry_run::dry_run_action,
    protocol::response::{ApiError, ApiResult, json_response, ok},
    request::ApiRequest,
    state::Messaging,
};

channel_body! {
    /// POST /message/revoke.
    RevokeBody { message_ids: Vec<Decimal>, notify: u8, }
}

channel_body! {
    /// POST /message/delete.
    DeleteBody { message_ids: Vec<Decimal>, for_all: u8, notify: u8, }
}

channel_body! {
    /// POST /message/offset.
    OffsetBody { message_seq: Decimal, notify: u8, }
}

channel_body! {
    /// POST /messages/retention.
    TrimBody { through_seq: Decimal, dry_run: bool, notify: u8, }
}

/// POST /message/revoke.
pub(super) async fn revoke(api: &Messaging, req: &ApiRequest) -> ApiResult {
    let body: RevokeBody = parse(req)?;
    let scope = body.scope(api)?;
    let ids = message_ids(&body.message_ids)?;
    submit(api, scope.change(body.notify, Operation::Revoke { ids })?).await?;
    Ok(ok())
}

/// POST /message/delete.
pub(super) async fn delete(api: &Messaging, req: &ApiRequest) -> ApiResult {
    let body: DeleteBody = parse(req)?;
    let (scope, for_all) = (body.scope(api)?, flag("for_all", body.for_all)?);
    let scope = if for_all { scope } else { scope.per_user()? };
    let ids = message_ids(&body.message_ids)?;
    submit(api, scope.change(body.notify, Operation::Delete { ids, for_all })?).await?;
    Ok(ok())
}

/// POST /message/offset.
pub(super) async fn offset(api: &Messaging, req: &ApiRequest) -> ApiResult {
    let body: OffsetBody = parse(req)?;
    let scope = body.scope(api)?.per_user()?;
    let (uid, through) = (scope.uid.clone(), positive("message_seq", body.message_seq)?);
    submit(api, scope.change(body.notify, Operation::Clear { through })?).await?;
    api.invalidate_unread(&uid).await;
    Ok(ok())
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "TrimResult")]
pub(super) struct TrimmedJson<'a> {
    channel_id: &'a str,
    channel_type: u8,
    requested_through_seq: u64,
    advanced_through_seq: u64,
    min_available_seq: u64,
    status: &'static str,
}

/// POST /messages/retention and /manager/messages/retention.
pub(super) async fn trim(api: &Messaging, req: &ApiRequest) -> ApiResult {
    let body: TrimBody = parse_strict(req)?;
    let scope = body.scope(api)?;
    let (through, dry_run) = (positive("through_seq", body.through_seq)?, body.dry_run);
    let change = scope.change(body.notify, Operation::Trim { through, dry_run })?;
    if let Some(plan) = dry_run_action(req) {
        return plan;
    }
    let channel = change.channel.clone();
    let Changed::Trimmed { floor, has_advanced } = submit(api, change).await? else {
        return Err(unexpected());
    };
    if has_advanced && !dry_run {
        api.sweep_soon(channel, floor);
    }
    Ok(json_response(&TrimmedJson {
        channel_id: &body.channel_id,
        channel_type: body.channel_type,
        requested_through_seq: through,
        advanced_through_seq: floor,
        min_available_seq: floor.saturating_add(1),
        status: match (has_advanced, dry_run) {
            (false, _) => "noop",
            (true, false) => "advanced",
            (true, true) => "would_advance",
        },
    }))
}

/// Describes a trim for the audit log.
pub(super) fn describe_trim(req: &ApiRequest) -> (String, String) {
    let body = req.parse_body::<TrimBody>().unwrap_or_default();
    let channel = read_channel(&body.login_uid, &body.channel_id, body.channel_type);
    (format!("channel {} ({})", channel.id, channel.kind), format!("seq 1–{}", body.through_seq.0))
}

pub(super) fn is_trim_preview(req: &ApiRequest) -> bool {
    req.parse_body::<TrimBody>().is_ok_and(|body| body.dry_run)
}
