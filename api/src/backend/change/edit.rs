//! Edits: /message/update (docs/reference/http-api.md#edit).

use bytes::Bytes;
use jindou_core::{
    history::limits::REQUEST_ID_SIZE_MAX,
    model::change::{Changed, Operation},
    protocol::frame::RecvHead,
};
use serde::Serialize;

use super::{
    error::{invalid, unexpected},
    input::{Scope, bounded, channel_body, message_id, missing, parse},
    submit,
};
use crate::{
    json::{Decimal, Quoted},
    protocol::{
        error_code::ErrorCode,
        response::{ApiError, ApiResult, ok_data},
    },
    request::ApiRequest,
    state::ApiState,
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
    }
}

#[derive(Serialize)]
struct EditedJson {
    message_id: Quoted,
    message_seq: String,
    version: String,
    updated_at_ms: i64,
}

/// POST /message/update.
pub(super) async fn update(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let body: UpdateBody = parse(req)?;
    let scope = body.scope(api)?;
    let id = message_id(body.message_id)?;
    check_payload(api, &scope, &body.payload)?;
    if body.request_id.is_empty() {
        return Err(missing("request_id"));
    }
    let operation = Operation::Edit {
        id,
        payload: body.payload,
        request_id: bounded("request_id", body.request_id, REQUEST_ID_SIZE_MAX)?,
        expected_version: decimal("expected_version", &body.expected_version)?,
    };
    let change = scope.change(body.notify, operation)?;
    if decimal("expected_content_epoch", &body.expected_content_epoch)? != api.node.content_epoch()
    {
        let text = "the content epoch has changed; reload the history".to_owned();
        return Err(ApiError::Coded(ErrorCode::ContentEpochConflict, text));
    }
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

fn decimal(name: &str, text: &str) -> Result<u64, ApiError> {
    let value = Decimal::parse(text).map(|Decimal(value)| value);
    value.ok_or_else(|| invalid(format_args!("{name} must be a decimal string")))
}

/// Accepts a payload that the editor could also send.
fn check_payload(api: &ApiState, scope: &Scope, payload: &[u8]) -> Result<(), ApiError> {
    let head =
        RecvHead { from_uid: &scope.uid, channel_id: &scope.channel.id, ..RecvHead::default() };
    let max = head.payload_size_max(!api.settings.encryption_off);
    match payload.len() {
        0 => Err(missing("payload")),
        size if size > max => Err(invalid(ApiError::TooLong { what: "payload", max })),
        _ => Ok(()),
    }
}
