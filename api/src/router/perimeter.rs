//! Keeps the internet and foreign web pages away from an API port that has no `managerToken`
//! (docs/reference/http-api.md#authentication).

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use http::{
    HeaderMap, HeaderName, HeaderValue, Method,
    header::{FORWARDED, HOST, ORIGIN, REFERER, USER_AGENT},
};
use jindou_core::protocol::cidr::CidrSet;

use super::{Api, PLUGINS, is_under};
use crate::{
    auth::{FORWARDED_FOR, REAL_IP},
    protocol::types::HttpRequest,
};

const FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
/// Public DNS has no names under these.
const PRIVATE_DOMAINS: [&str; 3] = ["local", "internal", "svc"];

/// The rule that a request breaks. The text names the remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Rule {
    #[error(
        "without managerToken, the API serves only private addresses, also behind a proxy: set managerToken, or list the address in trustedProxies"
    )]
    Address,
    #[error("the API does not serve this web page: list its origin in corsOrigins")]
    Origin,
    #[error(
        "without managerToken, plugin routes do not serve a browser of unknown origin: use the manager port, or send a User-Agent that does not start with Mozilla/"
    )]
    UnknownPage,
    #[error(
        "without managerToken, the API rejects a GET for an unknown host name, to stop DNS rebinding: set external.apiUrl to the URL that you call, or set managerToken"
    )]
    Host,
}

/// A broken rule, and the address, origin or name that broke it.
pub(super) struct Violation {
    pub(super) rule: Rule,
    pub(super) subject: String,
}

impl Rule {
    fn broken_by(self, subject: &str) -> Violation {
        Violation { rule: self, subject: subject.to_owned() }
    }
}

impl Api {
    /// Checks the head of a request for the decoded `path`.
    pub(super) fn check_perimeter(&self, head: &HttpRequest, path: &str) -> Result<(), Violation> {
        self.check_addresses(head)?;
        let headers = &head.headers;
        if let Some(origin) = texts(headers, ORIGIN).find(|origin| !self.allows_origin(origin)) {
            return Err(Rule::Origin.broken_by(origin));
        }
        // Browsers send Origin with all other methods. /route reveals only public addresses.
        if !matches!(head.method, Method::GET | Method::HEAD) || path == "/route" {
            return Ok(());
        }
        if let Some(host) = texts(headers, HOST).find(|host| !self.is_own_host(host)) {
            return Err(Rule::Host.broken_by(host));
        }
        // Other sites link to the documentation.
        if headers.contains_key(ORIGIN) || is_under(path, "/docs") {
            return Ok(());
        }
        self.check_referring_page(headers, path)
    }

    /// Every forwarded address counts, trusted proxy or not, so a forged one can only deny access.
    fn check_addresses(&self, head: &HttpRequest) -> Result<(), Violation> {
        let settings = &self.state.settings;
        // A process on this machine connects to a public httpAddr from that address.
        let own = settings.operator.as_ref().map(|operator| operator.listener().ip());
        let is_allowed = |ip: IpAddr| {
            CidrSet::default().contains(ip)
                || settings.login.trusted_proxies.contains(ip)
                || own == Some(ip.to_canonical())
        };
        if !is_allowed(head.peer.ip()) {
            return Err(Rule::Address.broken_by(&head.peer.ip().to_canonical().to_string()));
        }
        match forwarded_clients(&head.headers).find(|text| !parse_ip(text).is_some_and(is_allowed))
        {
            Some(client) => Err(Rule::Address.broken_by(client)),
            None => Ok(()),
        }
    }

    /// Whether a Host header names this API in a way that a stranger's DNS server cannot.
    fn is_own_host(&self, authority: &str) -> bool {
        let host = host_of(authority);
        let is_private =
            |domain: &str| PRIVATE_DOMAINS.iter().any(|it| it.eq_ignore_ascii_case(domain));
        let is_configured = |url: &String| host_of(authority_of(url)).eq_ignore_ascii_case(host);
        parse_ip(host).is_some()
            || host.rsplit_once('.').is_none_or(|(_, domain)| is_private(domain))
            || self.state.settings.own_urls.iter().any(is_configured)
    }

    /// Images, scripts and links cause a GET without Origin. The page cannot read the response,
    /// but it can learn the status, and a plugin may act on the request.
    fn check_referring_page(&self, headers: &HeaderMap, path: &str) -> Result<(), Violation> {
        let is_browser = || texts(headers, USER_AGENT).any(|agent| agent.starts_with("Mozilla/"));
        let rule = match texts(headers, FETCH_SITE).next() {
            Some("same-origin" | "none") => return Ok(()),
            Some(_) => Rule::Origin,
            // Over plain HTTP, browsers send that header only to loopback addresses.
            None if is_under(path, PLUGINS) && is_browser() => Rule::UnknownPage,
            None => return Ok(()),
        };
        let page = texts(headers, REFERER).next().map_or("null", origin_of);
        if self.allows_origin(page) { Ok(()) } else { Err(rule.broken_by(page)) }
    }
}

/// All values of a header. One that is not text is replaced by one that passes no check.
fn texts(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    headers.get_all(name).into_iter().map(|value| value.to_str().unwrap_or("not.ascii"))
}

/// The clients and proxies that the forwarding headers name.
fn forwarded_clients(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    let lists = texts(headers, FORWARDED_FOR).chain(texts(headers, REAL_IP));
    // Quotes are not honoured: an unclosed one would hide what a proxy has appended.
    let standard = texts(headers, FORWARDED).flat_map(|line| line.split([',', ';']));
    let standard = standard.filter_map(|pair| {
        let (name, value) = pair.split_once('=').unwrap_or(("for", pair));
        name.trim().eq_ignore_ascii_case("for").then(|| value.trim().trim_matches('"'))
    });
    let listed = lists.flat_map(|line| line.split(',')).map(str::trim);
    listed.chain(standard).filter(|text| !text.is_empty())
}

/// Parses an address, which may have a port or brackets.
fn parse_ip(text: &str) -> Option<IpAddr> {
    let bracketed = || text.strip_prefix('[')?.strip_suffix(']')?.parse::<Ipv6Addr>().ok();
    let with_port = || text.parse::<SocketAddr>().ok().map(|address| address.ip());
    text.parse().ok().or_else(with_port).or_else(|| bracketed().map(IpAddr::V6))
}

/// The host of `host:port`, without a trailing dot.
fn host_of(authority: &str) -> &str {
    let host = match authority.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => host,
        Some(_) | None => authority,
    };
    host.strip_suffix('.').unwrap_or(host)
}

/// The host and port of a URL, whose scheme is optional.
fn authority_of(url: &str) -> &str {
    let origin = origin_of(url);
    let authority = origin.split_once("://").map_or(origin, |(_, rest)| rest);
    authority.rsplit_once('@').map_or(authority, |(_, rest)| rest)
}

/// A URL without its path.
fn origin_of(url: &str) -> &str {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let path = rest.find('/').and_then(|start| rest.get(start..)).unwrap_or_default();
    url.strip_suffix(path).unwrap_or(url)
}

/// Whether an origin is a page on the browser's own machine.
pub(super) fn is_loopback_origin(origin: &str) -> bool {
    let authority = origin.strip_prefix("http://").or_else(|| origin.strip_prefix("https://"));
    authority.map(host_of).is_some_and(|host| {
        host == "localhost" || parse_ip(host).is_some_and(|ip| ip.to_canonical().is_loopback())
    })
}

/// Runs the header parsers on arbitrary bytes.
pub(super) fn fuzz(bytes: &[u8]) {
    let Ok(value) = HeaderValue::from_bytes(bytes) else { return };
    let headers = HeaderMap::from_iter([(FORWARDED_FOR, value.clone()), (FORWARDED, value)]);
    for text in forwarded_clients(&headers).chain(texts(&headers, FORWARDED)) {
        let _ = (parse_ip(text), host_of(authority_of(text)), is_loopback_origin(text));
    }
}

#[cfg(test)]
mod tests;
