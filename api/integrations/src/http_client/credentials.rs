//! Basic authentication from a URL's `user:password@`, which ureq would send percent-encoded.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use http::{HeaderValue, Request, Response, Uri, header::AUTHORIZATION};
use percent_encoding::percent_decode_str;
use ureq::{Body, SendBody, middleware::MiddlewareNext};

/// Applies [`move_to_header`] to each request.
pub(super) fn middleware(
    mut request: Request<SendBody<'_>>,
    next: MiddlewareNext<'_>,
) -> Result<Response<Body>, ureq::Error> {
    move_to_header(&mut request)?;
    next.handle(request)
}

/// Moves the URL's credentials to the `Authorization` header. An existing header takes precedence.
pub(super) fn move_to_header<B>(request: &mut Request<B>) -> http::Result<()> {
    let authority = request.uri().authority();
    let Some((userinfo, host)) = authority.and_then(|all| all.as_str().rsplit_once('@')) else {
        return Ok(());
    };
    let mut pair: Vec<u8> = percent_decode_str(userinfo).collect();
    if !userinfo.contains(':') {
        pair.push(b':');
    }
    let mut value = HeaderValue::try_from(format!("Basic {}", BASE64_STANDARD.encode(pair)))?;
    value.set_sensitive(true);
    let mut parts = request.uri().clone().into_parts();
    parts.authority = Some(host.parse()?);
    *request.uri_mut() = Uri::from_parts(parts)?;
    request.headers_mut().entry(AUTHORIZATION).or_insert(value);
    Ok(())
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn credentials_are_percent_decoded() {
        for (userinfo, pair) in [
            ("me%40corp:p%2F%3a%23%25", &b"me@corp:p/:#%"[..]),
            ("me:a+b@c:d", b"me:a+b@c:d"),
            ("me:%2540%FF", b"me:%40\xff"),
            ("me:100%", b"me:100%"),
            ("token", b"token:"),
            (":token", b":token"),
        ] {
            let url = format!("http://{userinfo}@[::1]:8/a@b?c=%40");
            let mut request = Request::get(url).body(()).unwrap();
            move_to_header(&mut request).unwrap();
            assert_eq!(request.uri(), "http://[::1]:8/a@b?c=%40");
            let expected = format!("Basic {}", BASE64_STANDARD.encode(pair));
            assert_eq!(request.headers().get(AUTHORIZATION).unwrap(), &expected, "{userinfo}");
        }
    }
}
