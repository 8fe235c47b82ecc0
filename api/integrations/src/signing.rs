//! HMAC signatures for webhook and hook requests.

use std::time::{SystemTime, UNIX_EPOCH};

use hmac::{Hmac, KeyInit as _, Mac as _};
use http::HeaderName;
use jindou_api::Secret;
use sha2::Sha256;
use ureq::{RequestBuilder, typestate::WithBody};

pub(crate) const TIMESTAMP_HEADER: HeaderName = HeaderName::from_static("x-jindou-timestamp");
pub(crate) const SIGNATURE_HEADER: HeaderName = HeaderName::from_static("x-jindou-signature");

/// Sets the JSON content type and, with a secret, the signature headers.
pub(crate) fn signed(
    request: RequestBuilder<WithBody>,
    secret: Option<&Secret>,
    body: &[u8],
) -> RequestBuilder<WithBody> {
    let request = request.header("Content-Type", "application/json");
    let Some(secret) = secret else {
        return request;
    };
    let time = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    request
        .header(TIMESTAMP_HEADER, time.to_string())
        .header(SIGNATURE_HEADER, signature(secret, time, body))
}

/// Hexadecimal HMAC-SHA256 with the secret over the Unix time in seconds, a dot, and the body.
fn signature(secret: &Secret, time: u64, body: &[u8]) -> String {
    let Ok(mut mac) = Hmac::<Sha256>::new_from_slice(secret.reveal()) else {
        // HMAC takes keys of any length.
        return String::new();
    };
    mac.update(time.to_string().as_bytes());
    mac.update(b".");
    mac.update(body);
    mac.finalize().into_bytes().iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signature_matches_openssl() {
        // printf '1735689600.[1]' | openssl dgst -sha256 -hmac key
        let secret = Secret::new("key".to_owned());
        assert_eq!(
            signature(&secret, 1_735_689_600, b"[1]"),
            "cec7f12a84546430b14e879586912c341607ee6eb67d48bc0ded34d06ce3189e"
        );
    }
}
