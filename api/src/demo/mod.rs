//! Serves the chat demo from `api/web` on port 5172. It uses the HTTP API, the client API and the
//! client ports like any other client.

use http::{
    HeaderMap, HeaderName, HeaderValue, Method, StatusCode,
    header::{ACCESS_CONTROL_ALLOW_ORIGIN, CONTENT_SECURITY_POLICY, HOST, REFERRER_POLICY},
};

use crate::{
    protocol::{
        query::{Query, decode_path},
        static_file::{StaticFile, static_file},
        types::{HttpRequest, HttpResponse},
    },
    settings::Addresses,
};

const DEMO_PATH: &str = "/chatdemo/";

/// Built by `npm run build` in `api/web` and committed, so that building the server does not
/// require Node.js.
const PAGE: StaticFile = static_file!("demo", "index.html", "text/html; charset=utf-8");
const FILES: [StaticFile; 5] = [
    PAGE,
    static_file!("demo", "app.js", "text/javascript; charset=utf-8"),
    static_file!("demo", "app.css", "text/css; charset=utf-8"),
    static_file!("demo", "icon.svg", "image/svg+xml"),
    static_file!("demo", "licences.txt", "text/plain; charset=utf-8"),
];

/// Handles a request on the demo port. `addresses` are this node's advertised addresses.
pub(crate) fn handle(request: &HttpRequest, addresses: &Addresses) -> HttpResponse {
    let mut response = match request.method {
        Method::OPTIONS => HttpResponse::empty(StatusCode::NO_CONTENT),
        Method::GET | Method::HEAD => page(request, addresses),
        _ => HttpResponse::not_found(),
    };
    response.headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
    response
}

fn page(request: &HttpRequest, addresses: &Addresses) -> HttpResponse {
    let Ok(path) = decode_path(&request.path) else {
        return HttpResponse::not_found();
    };
    match path.as_ref() {
        "/" => redirect_with_api_url("/chatdemo", request, addresses),
        "/login" => redirect_with_api_url(DEMO_PATH, request, addresses),
        "/chatdemo" => {
            // Relative, because a reverse proxy has a different host name.
            let query = &request.query;
            let mark = if query.is_empty() { "" } else { "?" };
            let location = format!("{DEMO_PATH}{mark}{query}");
            HttpResponse::redirect(StatusCode::MOVED_PERMANENTLY, &location)
        }
        path => match path.strip_prefix(DEMO_PATH) {
            Some(name) => file(name, request, addresses),
            None => HttpResponse::not_found(),
        },
    }
}

/// A redirect that adds the URLs of the API and the client API to the query.
fn redirect_with_api_url(
    location: &str,
    request: &HttpRequest,
    addresses: &Addresses,
) -> HttpResponse {
    let api = with_host(&addresses.api_url, &request.headers);
    let client_api = with_host(&addresses.client_api_url, &request.headers);
    let name = if client_api.is_empty() { "" } else { "&clientapiurl=" };
    HttpResponse::redirect(StatusCode::FOUND, &format!("{location}?apiurl={api}{name}{client_api}"))
}

/// A redirect for a page whose query does not say that the client API is on. The page would
/// otherwise send the user's requests to the API port.
fn redirect_to_client_api(request: &HttpRequest, addresses: &Addresses) -> Option<HttpResponse> {
    let query = &request.query;
    let is_named = query.split('&').any(|pair| pair.starts_with("clientapiurl="));
    if is_named || addresses.client_api_url.is_empty() {
        return None;
    }
    if query.is_empty() {
        return Some(redirect_with_api_url(DEMO_PATH, request, addresses));
    }
    let client_api = with_host(&addresses.client_api_url, &request.headers);
    let location = format!("{DEMO_PATH}?{query}&clientapiurl={client_api}");
    Some(HttpResponse::redirect(StatusCode::FOUND, &location))
}

/// Serves a static file, falling back to the index page.
fn file(name: &str, request: &HttpRequest, addresses: &Addresses) -> HttpResponse {
    let file = FILES.iter().find(|file| file.name == name).unwrap_or(&PAGE);
    if file.name == PAGE.name
        && let Some(redirect) = redirect_to_client_api(request, addresses)
    {
        return redirect;
    }
    let mut response = file.serve(request);
    let policy = policy(&Query::parse(&request.query), &request.headers, addresses);
    let headers: [(HeaderName, HeaderValue); 2] = [
        (CONTENT_SECURITY_POLICY, policy),
        (REFERRER_POLICY, HeaderValue::from_static("no-referrer")),
    ];
    response.headers.extend(headers);
    response
}

/// The Content Security Policy. It allows only the page's own files, the API in its URL (this
/// node's by default), WebSockets on that host or at this node's /route addresses, and the client
/// API in its URL.
fn policy(query: &Query, headers: &HeaderMap, addresses: &Addresses) -> HeaderValue {
    let given = query.text("apiurl");
    let api = if given.is_empty() { &addresses.api_url } else { given };
    let api = with_host(api, headers);
    let mut sources = vec!["'self'".to_owned()];
    if let Some((scheme, host, port)) = origin(&api).filter(|(scheme, ..)| is_http(scheme)) {
        sources.push(format!("{scheme}://{host}{port}"));
        sources.push(format!("ws://{host}:*"));
        sources.push(format!("wss://{host}:*"));
    }
    let client_api = origin(query.text("clientapiurl")).filter(|(scheme, ..)| is_http(scheme));
    if let Some((scheme, host, port)) = client_api {
        sources.push(format!("{scheme}://{host}{port}"));
    }
    for address in [&addresses.ws, &addresses.wss] {
        if let Some((scheme, host, port)) = origin(address) {
            sources.push(format!("{scheme}://{host}{port}"));
        }
    }
    let text = format!(
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src {}; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
        sources.join(" ")
    );
    HeaderValue::try_from(text)
        .unwrap_or_else(|_| HeaderValue::from_static("default-src 'self'; base-uri 'none'"))
}

fn is_http(scheme: &str) -> bool {
    matches!(scheme, "http" | "https")
}

/// Splits a URL into scheme, host and `:port`. Rejects unexpected characters, because a space or
/// `;` would inject into the header.
fn origin(address: &str) -> Option<(&str, &str, &str)> {
    let (scheme, rest) = address.split_once("://")?;
    let authority = rest.split(['/', '?', '#']).next()?;
    let (host, port) = match authority.find(':') {
        Some(colon) => authority.split_at_checked(colon)?,
        None => (authority, ""),
    };
    let digits = port.strip_prefix(':').unwrap_or_default();
    let is_name = |text: &str| {
        text.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_'))
    };
    let is_good = matches!(scheme, "http" | "https" | "ws" | "wss")
        && !host.is_empty()
        && is_name(host)
        && digits.bytes().all(|byte| byte.is_ascii_digit())
        && digits.is_empty() == port.is_empty();
    is_good.then_some((scheme, host, port))
}

/// Fills in a missing host from the Host header, for machines without an address of their own.
fn with_host(address: &str, headers: &HeaderMap) -> String {
    let Some((scheme, port)) = address.split_once("://:") else {
        return address.to_owned();
    };
    let host = headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let host = host.rsplit_once(':').map_or(host, |(host, _)| host);
    let address = format!("{scheme}://{host}:{port}");
    if origin(&address).is_some() { address } else { format!("{scheme}://127.0.0.1:{port}") }
}

#[cfg(test)]
mod tests;
