//! Fuzzing of what the client port parses before a handler runs.

use http::{HeaderMap, HeaderValue, header::AUTHORIZATION};
use jindou_core::model::{channel_info::kind, id::COMMAND_SUFFIX};

use super::{
    authenticate::{DEVICE_FLAG, Presented, UID},
    check_channel,
    routes::specs,
};
use crate::{
    backend::{conversation::ChannelBody, ids::read_channel},
    json,
    protocol::query::percent_encoded,
};

/// Fuzz entry point. The first three lines are the credential headers, and the rest is the body.
///
/// # Panics
/// An accepted uid does not survive encoding, or an accepted ID names a forbidden channel.
pub fn fuzz_client_request(bytes: &[u8]) {
    let mut lines = bytes.splitn(4, |byte| *byte == b'\n');
    let mut headers = HeaderMap::new();
    for name in [AUTHORIZATION, UID, DEVICE_FLAG] {
        if let Some(Ok(value)) = lines.next().map(HeaderValue::from_bytes) {
            headers.insert(name, value);
        }
    }
    if let Some(uid) = Presented::parse(&headers).map(|presented| presented.uid)
        && let Ok(encoded) = percent_encoded(&uid, "").parse()
    {
        headers.insert(UID, encoded);
        assert_eq!(Presented::parse(&headers).map(|presented| presented.uid), Some(uid));
    }
    let body = lines.next().unwrap_or_default();
    for declared in specs().filter_map(|spec| spec.body.as_ref()) {
        let _ = (declared.kind.check)(body).map_err(|error| error.to_string());
    }
    if let Ok(named) = json::read::<ChannelBody>(body, 1_000)
        && check_channel(&named).is_ok()
    {
        let channel = read_channel("u", &named.channel_id, named.channel_type);
        assert!(!channel.id.ends_with(COMMAND_SUFFIX));
        assert!(channel.kind != kind::PERSON || channel.id.split('@').count() == 2);
    }
}
