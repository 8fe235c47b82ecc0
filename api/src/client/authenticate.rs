//! Authentication of a request by its headers (docs/reference/client-api.md#authentication).

use std::{hash::BuildHasher as _, net::IpAddr};

use http::{HeaderMap, HeaderName, header::AUTHORIZATION};
use jindou_core::{
    model::{demo, id::Name},
    request::{Credentials, Denial, Principal, Reply, Request, Target},
};

use super::ClientApiSettings;
use crate::{
    backend::change::error::from_reply,
    protocol::{error_code::ErrorCode, query::decode_path, response::ApiError},
    state::Messaging,
};

pub(super) const UID: HeaderName = HeaderName::from_static("x-wk-uid");
pub(super) const DEVICE_FLAG: HeaderName = HeaderName::from_static("x-wk-device-flag");

/// The unverified content of the three headers. Not `Debug`, because of the token.
pub(super) struct Presented<'a> {
    pub(super) uid: String,
    pub(super) device_flag: u8,
    pub(super) token: &'a str,
}

impl<'a> Presented<'a> {
    /// `None` if a header is missing, malformed or repeated.
    pub(super) fn parse(headers: &'a HeaderMap) -> Option<Self> {
        let text = |name: HeaderName| {
            let mut values = headers.get_all(name).into_iter();
            let value = values.next().filter(|_| values.next().is_none())?;
            str::from_utf8(value.as_bytes()).ok()
        };
        let (scheme, token) = text(AUTHORIZATION)?.split_once(' ')?;
        let token = token.trim_start_matches(' ');
        // Invalid UTF-8 decodes to the replacement character.
        let uid = decode_path(text(UID)?).ok().filter(|uid| !uid.contains('\u{fffd}'))?;
        let device_flag = text(DEVICE_FLAG).filter(|flag| !flag.starts_with('+'))?.parse().ok()?;
        let is_complete = scheme.eq_ignore_ascii_case("bearer") && !token.is_empty();
        (is_complete && !uid.is_empty()).then_some(Self { uid, device_flag, token })
    }
}

/// The users that a port serves. Credentials of the others are invalid there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Audience {
    Real,
    Demo,
}

/// Authenticates a request on the client port. Failures are charged to the address only.
pub(crate) async fn authenticate(
    api: &Messaging,
    settings: &ClientApiSettings,
    headers: &HeaderMap,
    address: IpAddr,
) -> Result<Principal, ApiError> {
    let now_ms = || api.node.now().mono_ms;
    settings.limits.check_address(address, now_ms())?;
    check_credentials(api, settings, headers, Audience::Real).await.inspect_err(|error| {
        if matches!(error, ApiError::Coded(ErrorCode::Unauthenticated | ErrorCode::Forbidden, _)) {
            settings.limits.record_failure(address, now_ms());
        }
    })
}

/// Has the user's leader check the credentials.
pub(crate) async fn check_credentials(
    api: &Messaging,
    settings: &ClientApiSettings,
    headers: &HeaderMap,
    audience: Audience,
) -> Result<Principal, ApiError> {
    let now_ms = || api.node.now().mono_ms;
    let flags = settings.device_flags.as_ref();
    let presented = Presented::parse(headers).filter(|presented| {
        presented.uid.len() <= api.settings.uid_size_max
            && demo::is_name(&presented.uid) == (audience == Audience::Demo)
            && flags.is_none_or(|flags| flags.contains(&presented.device_flag))
    });
    let Some(Presented { uid, device_flag, token }) = presented else {
        return Err(Denial::Unauthenticated.into());
    };
    // With the token, so that a stranger cannot occupy the user's window.
    let hash = settings.limits.hasher.hash_one((&uid, token));
    let _own = api.admission.admit_credentials(now_ms, hash).await.map_err(ApiError::Rejected)?;
    let _reservation = api.admit_client(uid.len() + token.len(), false).await?;
    let uid = Name::from(uid);
    let credentials = Credentials::new(uid.clone(), device_flag, token.into(), flags.is_some());
    let request = Request::Authenticate(Box::new(credentials));
    let reply = api.node.request(Target::Id(uid.clone()), request).await;
    let Reply::Authenticated { send_ban } = reply else { return Err(from_reply(&reply)) };
    let (edit_window_ms, recall_window_ms) = (settings.edit_time_ms, settings.recall_time_ms);
    Ok(Principal { uid, send_ban, edit_window_ms, recall_window_ms })
}
