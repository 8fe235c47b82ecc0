//! Routes that change messages, and their feeds.

use super::{
    edit::{self, EditedJson, UpdateBody},
    feeds::{
        self, ExtraJson, ExtrasBody, PinsBody, PinsJson, ReactionJson, ReactionsBody, UpdatesBody,
        UpdatesJson,
    },
    marks::{self, PinBody, ReactionBody, ReadBody, ReceiptBody, ReceiptJson},
    remove::{self, DeleteBody, OffsetBody, RevokeBody, TrimBody, TrimmedJson},
};
use crate::{
    auth::{Access::Write, CHANNELS},
    protocol::response::{Data, Status},
    route_spec::{RouteSpec, post, post_manager, routes},
};

/// An example body with the common fields.
macro_rules! example {
    ($fields:literal) => {
        concat!(r#"{"login_uid":"u1","channel_id":"g1","channel_type":2,"#, $fields, "}")
    };
}

const IDS: &str = example!(r#""message_ids":["77"],"notify":1"#);
const TRIM: &str = r#"{"channel_id":"g1","channel_type":2,"through_seq":40,"dry_run":true}"#;

const fn route(path: &'static str, summary: &'static str) -> RouteSpec {
    post(path, summary).with_error_codes()
}

routes! { messaging |api, req|
    route("/message/update", "Edit a message")
        .with_content_epoch()
        .with_body::<UpdateBody>(example!(
            r#""message_id":"77","payload":"aGVsbG8=","request_id":"r1","expected_version":"0",
              "expected_content_epoch":"0""#
        ))
        .requires(&["channel_id", "channel_type", "message_id", "payload", "request_id", "expected_version", "expected_content_epoch"])
        .returns::<Data<EditedJson>>("editMessage")
        => edit::update(api, req).await,
    route("/message/revoke", "Recall messages")
        .with_body::<RevokeBody>(IDS)
        .requires(&["channel_id", "channel_type", "message_ids"])
        .returns::<Status>("recallMessages")
        => remove::revoke(api, req).await,
    route("/message/delete", "Delete messages for one user or for everyone")
        .with_body::<DeleteBody>(example!(r#""message_ids":["77"],"for_all":1"#))
        .requires(&["channel_id", "channel_type", "message_ids"])
        .returns::<Status>("deleteMessages")
        => remove::delete(api, req).await,
    route("/reactions", "Set or remove a user's reaction")
        .with_body::<ReactionBody>(example!(r#""message_id":"77","emoji":"👍""#))
        .requires(&["channel_id", "channel_type", "message_id", "emoji"])
        .returns::<Status>("setReaction")
        => marks::react(api, req).await,
    route("/message/pinned", "Pin or unpin a message")
        .with_body::<PinBody>(example!(r#""message_id":"77","is_pinned":1"#))
        .requires(&["channel_id", "channel_type", "message_id", "is_pinned"])
        .returns::<Status>("setPin")
        => marks::pin(api, req).await,
    route("/message/readed", "Raise a user's receipt position")
        .with_body::<ReadBody>(IDS)
        .requires(&["channel_id", "channel_type", "message_ids"])
        .returns::<Status>("markMessagesRead")
        => marks::mark_read(api, req).await,
    route("/message/receipt", "The readers of a message")
        .with_body::<ReceiptBody>(example!(r#""message_id":"77""#))
        .requires(&["channel_id", "channel_type", "message_id"])
        .returns::<ReceiptJson<'_>>("getMessageReceipt")
        => marks::receipt(api, req).await,
    route("/channel/messageupdates", "Feed of edited and removed messages")
        .with_content_epoch()
        .with_body::<UpdatesBody>(example!(r#""update_cursor":"","limit":100"#))
        .requires(&["channel_id", "channel_type"])
        .returns::<UpdatesJson<'_>>("syncMessageUpdates")
        => feeds::updates(api, req).await,
    route("/message/extra/sync", "Feed of recalls, edits, deletions, pins and receipts")
        .with_body::<ExtrasBody>(example!(r#""extra_version":0,"limit":100"#))
        .requires(&["channel_id", "channel_type"])
        .returns::<Vec<ExtraJson<'_>>>("syncMessageExtras")
        => feeds::extras(api, req).await,
    route("/reaction/sync", "Feed of reactions")
        .with_body::<ReactionsBody>(example!(r#""seq":0,"limit":100"#))
        .requires(&["channel_id", "channel_type"])
        .returns::<Vec<ReactionJson<'_>>>("syncReactions")
        => feeds::reactions(api, req).await,
    route("/message/pinned/sync", "Feed of pins")
        .with_body::<PinsBody>(example!(r#""version":0,"limit":100"#))
        .requires(&["channel_id", "channel_type"])
        .returns::<PinsJson<'_>>("syncPins")
        => feeds::pins(api, req).await,
    route("/message/offset", "Clear a channel's history for one user")
        .with_body::<OffsetBody>(example!(r#""message_seq":40"#))
        .requires(&["channel_id", "channel_type", "message_seq"])
        .returns::<Status>("clearHistory")
        => remove::offset(api, req).await,
    route("/messages/retention", "Trim a channel's history for everyone")
        .recorded("channel_trim", remove::describe_trim)
        .unless(remove::is_trim_preview)
        .with_body::<TrimBody>(TRIM)
        .requires(&["channel_id", "channel_type", "through_seq"])
        .returns::<TrimmedJson<'_>>("trimHistory")
        => remove::trim(api, req).await,
    post_manager(Write(CHANNELS), "/manager/messages/retention", "As /messages/retention")
        .with_error_codes()
        .audited("channel_trim", remove::describe_trim)
        .unless(remove::is_trim_preview)
        .with_body::<TrimBody>(TRIM)
        .requires(&["channel_id", "channel_type", "through_seq"])
        .returns::<TrimmedJson<'_>>("managerTrimHistory")
        => remove::trim(api, req).await,
}
