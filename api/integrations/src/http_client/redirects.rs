//! The redirect policy (docs/develop/webhooks.md#redirects). ureq's own cannot resend a body, and
//! turns a POST into a GET whose response would pass for the result of the POST.

use std::{
    io::Read as _,
    time::{Duration, Instant},
};

use http::{
    Method, Request, Response, Uri,
    header::{AUTHORIZATION, LOCATION},
    uri::Scheme,
};
use oxiri::IriRef;
use percent_encoding::{AsciiSet, CONTROLS, percent_encode};
use ureq::{
    Agent, Body, SendBody,
    middleware::{Middleware, MiddlewareNext},
};

use super::{credentials, drain};
use crate::signing::{SIGNATURE_HEADER, TIMESTAMP_HEADER};

const REDIRECTS_MAX: usize = 10;
/// Bytes that servers leave unescaped in `Location` although a URL cannot contain them.
const INVALID_IN_URL: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'`');

/// A request extension that replaces the agent's timeout.
#[derive(Clone, Copy)]
pub(crate) struct TotalTimeout(pub(crate) Duration);

/// A failed redirect. Never includes the location, which may contain a token.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum RedirectError {
    #[error(
        "a {0} redirect would drop the request body; configure the final URL, or use 307 or 308"
    )]
    DropsBody(u16),
    #[error("a redirect has no valid HTTP or HTTPS location")]
    InvalidLocation,
    #[error("a redirect from HTTPS to HTTP is not allowed")]
    Downgrade,
    #[error(
        "status {0} after a redirect to another origin, which receives no credentials or signature; configure the final URL"
    )]
    CredentialsWithheld(u16),
}

impl From<RedirectError> for ureq::Error {
    fn from(error: RedirectError) -> Self {
        Self::Other(Box::new(error))
    }
}

/// Sends a request hop by hop through an agent that does not follow redirects.
pub(super) struct FollowRedirects(pub(super) Agent);

impl Middleware for FollowRedirects {
    fn handle(
        &self,
        request: Request<SendBody<'_>>,
        _: MiddlewareNext<'_>,
    ) -> Result<Response<Body>, ureq::Error> {
        let (head, source) = request.into_parts();
        let mut body = Vec::new();
        source.into_reader().read_to_end(&mut body)?;
        self.follow(Request::from_parts(head, ()), &body)
    }
}

impl FollowRedirects {
    fn follow(&self, mut request: Request<()>, body: &[u8]) -> Result<Response<Body>, ureq::Error> {
        let started = Instant::now();
        let timeout = request.extensions().get().map(|TotalTimeout(timeout)| *timeout);
        let timeout = timeout.or(self.0.config().timeouts().global);
        let mut are_credentials_withheld = false;
        for _ in 0..=REDIRECTS_MAX {
            credentials::move_to_header(&mut request)?;
            let left = timeout.map(|timeout| timeout.saturating_sub(started.elapsed()));
            let hop = self.0.configure_request(request.clone()).timeout_global(left).build();
            let is_get = hop.method() == Method::GET;
            let response = if is_get { self.0.run(hop) } else { self.0.run(hop.map(|()| body)) }?;
            let status = response.status().as_u16();
            match status {
                301..=303 if !is_get => return Err(RedirectError::DropsBody(status).into()),
                301..=303 | 307 | 308 => {}
                401 | 403 if are_credentials_withheld => {
                    return Err(RedirectError::CredentialsWithheld(status).into());
                }
                _ => return Ok(response),
            }
            let location =
                response.headers().get(LOCATION).ok_or(RedirectError::InvalidLocation)?;
            let target = resolve(request.uri(), location.as_bytes())?;
            drain(response);
            if origin(&target) != origin(request.uri()) {
                for name in [AUTHORIZATION, SIGNATURE_HEADER, TIMESTAMP_HEADER] {
                    are_credentials_withheld |= request.headers_mut().remove(name).is_some();
                }
            }
            *request.uri_mut() = target;
        }
        Err(ureq::Error::TooManyRedirects)
    }
}

/// The target of a redirect from `base`, if it may be followed.
fn resolve(base: &Uri, location: &[u8]) -> Result<Uri, RedirectError> {
    // `Uri` validates the result. Unlike oxiri, it accepts `[` and `|` in a query.
    let location = IriRef::parse_unchecked(percent_encode(location, INVALID_IN_URL).to_string());
    let target = IriRef::parse_unchecked(base.to_string()).resolve_unchecked(&location);
    let target: Uri = target.as_str().parse().map_err(|_| RedirectError::InvalidLocation)?;
    match target.scheme_str() {
        Some("http") if is_https(base) => Err(RedirectError::Downgrade),
        Some("http" | "https") => Ok(target),
        Some(_) | None => Err(RedirectError::InvalidLocation),
    }
}

/// Scheme, host and port, normalized for comparison.
fn origin(url: &Uri) -> (Option<&Scheme>, Option<String>, u16) {
    let port = url.port_u16().unwrap_or(if is_https(url) { 443 } else { 80 });
    (url.scheme(), url.host().map(str::to_ascii_lowercase), port)
}

fn is_https(url: &Uri) -> bool {
    url.scheme() == Some(&Scheme::HTTPS)
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use jindou_api::Secret;
    use proptest::prelude::*;

    use super::*;
    use crate::{
        http_client::{
            redact_error,
            testing::{ScriptedServer, default_agent},
        },
        signing::signed,
    };

    /// Sends a signed POST with URL credentials.
    fn post(server: &ScriptedServer) -> Result<u16, String> {
        let request = default_agent().post(format!("http://u:p%40@{}/old", server.address));
        let response = signed(request, Some(&Secret::new("key".to_owned())), b"[1]").send("[1]");
        response.map(|response| response.status().as_u16()).map_err(|error| redact_error(&error))
    }

    #[test]
    fn same_origin_gets_identical_request() {
        let server = ScriptedServer::start();
        server.redirect(307, "/a?b=1").redirect(308, &server.url("/new")).respond(204);
        assert_eq!(post(&server), Ok(204));
        let [first, second, third] = server.requests();
        assert!(first.contains("authorization: Basic dTpwQA==\r\n"), "{first}");
        assert!(first.contains("x-jindou-signature") && first.ends_with("\n[1]"), "{first}");
        assert_eq!(second, first.replace("/old", "/a?b=1"));
        assert_eq!(third, first.replace("/old", "/new"));
    }

    #[test]
    fn credentials_end_at_first_other_origin() {
        let (server, other) = (ScriptedServer::start(), ScriptedServer::start());
        server.redirect(307, &other.url("/")).respond(401);
        other.redirect(307, &server.url("/back"));
        assert_eq!(post(&server), Err(RedirectError::CredentialsWithheld(401).to_string()));
        let ([away], [_, back]) = (other.requests(), server.requests());
        for request in [away, back] {
            assert!(request.contains("application/json") && request.ends_with("[1]"), "{request}");
            assert!(!request.contains("authorization") && !request.contains("x-jindou"));
        }
        assert_eq!(post(server.redirect(307, "/new").respond(401)), Ok(401));
    }

    #[test]
    fn only_get_follows_301_302_and_303() {
        let server = ScriptedServer::start();
        for status in 301..=303 {
            server.redirect(status, "/new").redirect(status, "/new").respond(200);
            assert_eq!(post(&server), Err(RedirectError::DropsBody(status).to_string()));
            assert_eq!(default_agent().get(server.url("/")).call().unwrap().status(), 200);
            let [_, _, last] = server.requests();
            assert!(last.starts_with("GET /new ") && !last.contains("content-length"), "{last}");
        }
    }

    #[test]
    fn redirect_loop_fails() {
        let server = ScriptedServer::start();
        for _ in 0..=REDIRECTS_MAX {
            server.redirect(307, "/old");
        }
        assert_eq!(post(&server), Err("too many redirects".to_owned()));
        server.requests::<{ REDIRECTS_MAX + 1 }>();
    }

    #[test]
    fn timeout_covers_all_hops() {
        // No single hop exceeds the timeout. A slow machine only reaches it sooner.
        let delay = Duration::from_millis(50);
        let server = ScriptedServer::with(None, delay);
        server.redirect(307, "/").redirect(307, "/").redirect(307, "/").respond(200);
        let request = default_agent().post(server.url("/")).extension(TotalTimeout(2 * delay));
        let result = request.send("[]");
        assert!(matches!(result, Err(ureq::Error::Timeout(_))), "{result:?}");
    }

    #[test]
    fn resolves_locations() {
        let base = Uri::from_static("https://a/b/c?d");
        for (location, expected) in [
            ("e", Ok("https://a/b/e")),
            ("../../e?f[]=g|h#i", Ok("https://a/e?f[]=g|h")),
            ("?e=http://f/../g", Ok("https://a/b/c?e=http://f/../g")),
            ("//e:8", Ok("https://e:8/")),
            ("/é %2F", Ok("https://a/%C3%A9%20%2F")),
            ("HTTP://a/b", Err(RedirectError::Downgrade)),
            ("ftp://a/b", Err(RedirectError::InvalidLocation)),
            ("https://", Err(RedirectError::InvalidLocation)),
        ] {
            let expected = expected.map(Uri::from_static);
            assert_eq!(resolve(&base, location.as_bytes()), expected, "{location}");
        }
    }

    #[test]
    fn origin_is_scheme_host_and_port() {
        let base = Uri::from_static("http://a/b");
        let is_same = |url| origin(&Uri::from_static(url)) == origin(&base);
        assert!(is_same("HTTP://A:80/c"));
        for other in ["https://a", "https://a:80", "http://a:81", "http://b.a", "http://a@b"] {
            assert!(!is_same(other), "{other}");
        }
    }

    proptest! {
        #[test]
        fn no_location_leaves_https(location in r"(https?:|//|\.\.|[/:?#@%.a\[\]\\]|.){0,12}") {
            let target = resolve(&Uri::from_static("https://a/b/c?d"), location.as_bytes());
            prop_assert!(target.ok().is_none_or(|target| is_https(&target)));
        }
    }
}
