//! Routes that change messages, and their feeds.

use super::{
    edit::{self, UpdateBody},
    feeds::{self, ExtrasBody, PinsBody, ReactionsBody, UpdatesBody},
    marks::{self, PinBody, ReactionBody, ReadBody, ReceiptBody},
    remove::{self, DeleteBody, OffsetBody, RevokeBody, TrimBody},
};
use crate::{
    auth::{Access::Write, CHANNELS},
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

routes! { |api, req|
    route("/message/update", "Edit a message")
        .with_content_epoch()
        .with_body::<UpdateBody>(example!(
            r#""message_id":"77","payload":"aGVsbG8=","request_id":"r1","expected_version":"0",
              "expected_content_epoch":"0""#
        )) => edit::update(api, req).await,
    route("/message/revoke", "Recall messages")
        .with_body::<RevokeBody>(IDS) => remove::revoke(api, req).await,
    route("/message/delete", "Delete messages for one user or for everyone")
        .with_body::<DeleteBody>(example!(r#""message_ids":["77"],"for_all":1"#))
        => remove::delete(api, req).await,
    route("/reactions", "Set or remove a user's reaction")
        .with_body::<ReactionBody>(example!(r#""message_id":"77","emoji":"👍""#))
        => marks::react(api, req).await,
    route("/message/pinned", "Pin or unpin a message")
        .with_body::<PinBody>(example!(r#""message_id":"77","is_pinned":1"#))
        => marks::pin(api, req).await,
    route("/message/readed", "Raise a user's receipt position")
        .with_body::<ReadBody>(IDS) => marks::mark_read(api, req).await,
    route("/message/receipt", "The readers of a message")
        .with_body::<ReceiptBody>(example!(r#""message_id":"77""#))
        => marks::receipt(api, req).await,
    route("/channel/messageupdates", "Feed of edited and removed messages")
        .with_content_epoch()
        .with_body::<UpdatesBody>(example!(r#""update_cursor":"","limit":100"#))
        => feeds::updates(api, req).await,
    route("/message/extra/sync", "Feed of recalls, edits, deletions, pins and receipts")
        .with_body::<ExtrasBody>(example!(r#""extra_version":0,"limit":100"#))
        => feeds::extras(api, req).await,
    route("/reaction/sync", "Feed of reactions")
        .with_body::<ReactionsBody>(example!(r#""seq":0,"limit":100"#))
        => feeds::reactions(api, req).await,
    route("/message/pinned/sync", "Feed of pins")
        .with_body::<PinsBody>(example!(r#""version":0,"limit":100"#))
        => feeds::pins(api, req).await,
    route("/message/offset", "Clear a channel's history for one user")
        .with_body::<OffsetBody>(example!(r#""message_seq":40"#))
        => remove::offset(api, req).await,
    route("/messages/retention", "Trim a channel's history for everyone")
        .recorded("channel_trim", remove::describe_trim)
        .unless(remove::is_trim_preview)
        .with_body::<TrimBody>(TRIM) => remove::trim(api, req).await,
    post_manager(Write(CHANNELS), "/manager/messages/retention", "As /messages/retention")
        .with_error_codes()
        .audited("channel_trim", remove::describe_trim)
        .unless(remove::is_trim_preview)
        .with_body::<TrimBody>(TRIM) => remove::trim(api, req).await,
}
