//! Edits: /message/update (docs/reference/http-api.md#edit).

use bytes::Bytes;
use jindou_core::{
    history::limits::REQUEST_ID_SIZE_MAX,
    model::change::{Changed, Operation, RewrittenEdit},
    protocol::frame::RecvHead,
};
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    error::{invalid, unexpected},
    input::{Scope, bounded, channel_body, flag, message_id, missing, parse},
    moderation::moderate,
    submit,
};
use crate::{
    json::{Decimal, Quoted},
    protocol::{
        error_code::ErrorCode,
        response::{ApiError, ApiResult, ok_data},
    },
    request::ApiRequest,
    state::Messaging,
};

channel_body! {
    /// POST /message/update.
    UpdateBody {
        message_id: Decimal,
        payload: Bytes,
        request_id: String,
        expected_version: String,
        expected_content_epoch: String,
        notify: u8,
        moderate: u8,
    }
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "EditedMessage")]
pub(super) struct EditedJson {
    message_id: Quoted,
    message_seq: String,
    version: String,
    updated_at_ms: i64,
}

/// POST /message/update.
pub(super) async fn update(api: &Messaging, req: &ApiRequest) -> ApiResult {
    let body: UpdateBody = parse(req)?;
    let is_moderated = flag("moderate", body.moderate)? || api.is_client();
    let scope = if is_moderated { body.scope(api)?.per_user()? } else { body.scope(api)? };
    let id = message_id(body.message_id)?;
    check_payload(api, &scope, &body.payload)?;
    if body.request_id.is_empty() {
        return Err(missing("request_id"));
    }
    let request_id = bounded("request_id", body.request_id, REQUEST_ID_SIZE_MAX)?;
    let expected_version = decimal("expected_version", &body.expected_version)?;
    flag("notify", body.notify)?;
    let epoch = decimal("expected_content_epoch", &body.expected_content_epoch)?;
    check_epoch(api, epoch)?;
    let (submitted, mut payload) = (body.payload.clone(), body.payload);
    if is_moderated {
        payload = moderate(api, &scope, id, expected_version, payload).await?;
        // A recovery may have taken back the version that moderation saw.
        check_epoch(api, epoch)?;
    }
    let operation = if payload == submitted {
        Operation::Edit { id, payload, request_id, expected_version }
    } else {
        let edit = RewrittenEdit { id, payload, request_id, expected_version, submitted };
        Operation::RewrittenEdit(Box::new(edit))
    };
    let change = scope.change(body.notify, operation)?;
    let Changed::Edited { seq, version, updated_ms } = submit(api, change).await? else {
        return Err(unexpected());
    };
    Ok(ok_data(EditedJson {
        message_id: Quoted(id),
        message_seq: seq.to_string(),
        version: version.to_string(),
        updated_at_ms: updated_ms,
    }))
}

fn check_epoch(api: &Messaging, expected: u64) -> Result<(), ApiError> {
    if expected == api.node.content_epoch() {
        return Ok(());
    }
    let text = "the content epoch has changed; reload the history".to_owned();
    Err(ApiError::Coded(ErrorCode::ContentEpochConflict, text))
}

fn decimal(name: &str, text: &str) -> Result<u64, ApiError> {
    let value = Decimal::parse(text).map(|Decimal(value)| value);
    value.ok_or_else(|| invalid(format_args!("{name} must be a decimal string")))
}

/// Accepts a payload that the editor could also send.
fn check_payload(api: &Messaging, scope: &Scope, payload: &[u8]) -> Result<(), ApiError> {
    let head =
        RecvHead { from_uid: &scope.uid, channel_id: &scope.channel.id, ..RecvHead::default() };
    let max = head.payload_size_max(!api.settings.encryption_off);
    match payload.len() {
        0 => Err(missing("payload")),
        size if size > max => Err(invalid(ApiError::TooLong { what: "payload", max })),
        _ => Ok(()),
    }
}
