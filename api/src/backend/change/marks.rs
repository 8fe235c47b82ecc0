//! Reactions, pins and read receipts (docs/reference/http-api.md#reactions-pins-and-receipts).

use jindou_core::{
    history::limits::EMOJI_SIZE_MAX,
    model::{
        change::{ChangeError, Operation, Page, Query},
        row::MessageSelector,
    },
    request::{Reply, Selection},
};
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    error::{from_reply, unexpected},
    input::{Scope, bounded, channel_body, flag, message_id, message_ids, missing, parse},
    is_visible,
    moderation::check_reaction,
    query, submit,
};
use crate::{
    backend::message::read::read_as,
    json::Decimal,
    protocol::response::{ApiError, ApiResult, json_response, ok},
    request::ApiRequest,
    state::Messaging,
};

channel_body! {
    /// POST /reactions.
    ReactionBody { message_id: Decimal, emoji: Option<String>, notify: u8, }
}

channel_body! {
    /// POST /message/pinned.
    PinBody { message_id: Decimal, is_pinned: Option<u8>, notify: u8, }
}

channel_body! {
    /// POST /message/readed.
    ReadBody { message_ids: Vec<Decimal>, notify: u8, }
}

channel_body! {
    /// POST /message/receipt.
    ReceiptBody { message_id: Decimal, }
}

/// POST /reactions.
pub(super) async fn react(api: &Messaging, req: &ApiRequest) -> ApiResult {
    let body: ReactionBody = parse(req)?;
    let (scope, id) = (body.scope(api)?.per_user()?, message_id(body.message_id)?);
    let emoji = bounded("emoji", body.emoji.ok_or_else(|| missing("emoji"))?, EMOJI_SIZE_MAX)?;
    check_reaction(api, &emoji)?;
    submit(api, scope.change(body.notify, Operation::React { id, emoji })?).await?;
    Ok(ok())
}

/// POST /message/pinned.
pub(super) async fn pin(api: &Messaging, req: &ApiRequest) -> ApiResult {
    let body: PinBody = parse(req)?;
    let (scope, id) = (body.scope(api)?, message_id(body.message_id)?);
    let is_pinned = flag("is_pinned", body.is_pinned.ok_or_else(|| missing("is_pinned"))?)?;
    submit(api, scope.change(body.notify, Operation::Pin { id, is_pinned })?).await?;
    Ok(ok())
}

/// POST /message/readed.
pub(super) async fn mark_read(api: &Messaging, req: &ApiRequest) -> ApiResult {
    let body: ReadBody = parse(req)?;
    let (scope, ids) = (body.scope(api)?.per_user()?, message_ids(&body.message_ids)?);
    submit(api, scope.change(body.notify, Operation::MarkRead { ids })?).await?;
    Ok(ok())
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "MessageReceipt")]
pub(super) struct ReceiptJson<'a> {
    readed_count: usize,
    unread_count: u32,
    uids: Vec<&'a str>,
}

/// POST /message/receipt.
pub(super) async fn receipt(api: &Messaging, req: &ApiRequest) -> ApiResult {
    let body: ReceiptBody = parse(req)?;
    let (scope, id) = (body.scope(api)?, message_id(body.message_id)?);
    let Scope { channel, uid } = scope.readable(api).await?;
    if !uid.is_empty() {
        // The user's own floor hides a message's receipts too.
        let selection = Selection::Find(vec![MessageSelector::Id(id)]);
        let (reply, _) = read_as(api, &uid, &channel, selection, None).await;
        let Reply::Found(found) = reply else { return Err(from_reply(&reply)) };
        if !found.iter().flatten().any(|message| is_visible(api, message)) {
            return Err(ChangeError::NotFound.into());
        }
    }
    let page = query(api, &channel, Query::Receipt { channel: channel.clone(), id }).await?;
    let Page::Receipt { readers, unread_count } = page else { return Err(unexpected()) };
    let uids = readers.iter().map(|uid| &**uid).collect();
    Ok(json_response(&ReceiptJson { readed_count: readers.len(), unread_count, uids }))
}
