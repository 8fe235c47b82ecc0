//! Read access of the user whom a backend names (docs/operate/security.md#who-can-read-a-channel).
//!
//! A backend often passes on the channel that its user asks for, without checking it. So a read that
//! names a user returns only what that user may read. One without a user, or by a system account, is
//! the backend's own.
//!
//! The check is a request of its own. Wrapping the read, as the client API does, would let a flood of
//! client requests shed the backend's (G18).

use jindou_core::{
    model::{
        access::is_admitted_by_id,
        id::{ChannelId, Name, SYSTEM_UID},
        row::SummaryQuery,
    },
    request::{Reply, Request, Target},
};

use super::ids::{check_readable, is_blank};
use crate::{
    protocol::{error_code::ErrorCode, response::ApiError},
    state::Messaging,
};

const DENIED: &str = "login_uid may not read this channel; add the user as a member, or omit \
                      login_uid to read as the backend";

/// Maps a failed reply to the error of a route.
pub(crate) type ToError = fn(&Reply) -> ApiError;

fn v2_error(reply: &Reply) -> ApiError {
    ApiError::from_reply(reply, "")
}

/// Fails with HTTP 403 unless the reader may read the channel, and with 400 if it is an agent's
/// uid. The gate checks a client's reads.
pub(crate) async fn check_reader(
    api: &Messaging,
    reader: &str,
    channel: &ChannelId,
) -> Result<(), ApiError> {
    check_reader_with(api, reader, channel, v2_error).await
}

/// Like [`check_reader`], for a route with errors of its own.
pub(crate) async fn check_reader_with(
    api: &Messaging,
    reader: &str,
    channel: &ChannelId,
    to_error: ToError,
) -> Result<(), ApiError> {
    check_readable(channel)?;
    // Reading a direct chat's commands needs a user too, because the peer names the channel.
    let base = channel.command_base();
    if api.is_client()
        || is_blank(reader)
        || reader == SYSTEM_UID
        || is_admitted_by_id(base.as_ref().unwrap_or(channel), reader)
    {
        return Ok(());
    }
    let reader = Name::from(reader);
    let items = vec![SummaryQuery::without_messages(channel.clone())];
    let request = Request::Summaries { uid: reader.clone(), items };
    let (reply, _) = api.node.request(Target::Id(channel.id.clone()), request).await.unpack();
    let Reply::Summaries(summaries) = &reply else { return Err(to_error(&reply)) };
    let may_read = summaries.first().is_some_and(|summary| !summary.is_outsider);
    if may_read || is_system_account(api, &reader, to_error).await? {
        return Ok(());
    }
    Err(ApiError::Coded(ErrorCode::Forbidden, DENIED.to_owned()))
}

/// Whether the reader is absent or a system account, and so may read channels as an outsider.
pub(crate) async fn is_backends_own(api: &Messaging, reader: &Name) -> Result<bool, ApiError> {
    Ok(is_blank(reader) || is_system_account(api, reader, v2_error).await?)
}

async fn is_system_account(
    api: &Messaging,
    uid: &Name,
    to_error: ToError,
) -> Result<bool, ApiError> {
    let request = Request::CheckSystemAccount { uid: uid.clone() };
    let reply = api.node.request(Target::Id(uid.clone()), request).await;
    if let Reply::Denied(_) = reply {
        Ok(false)
    } else if reply == Reply::Done {
        Ok(true)
    } else {
        Err(to_error(&reply))
    }
}
