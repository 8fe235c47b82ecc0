//! The page's files, built from `api/web`, and the redirects that lead to it.

use http::{
    HeaderMap, HeaderValue, Method, StatusCode,
    header::{ACCESS_CONTROL_ALLOW_ORIGIN, CONTENT_SECURITY_POLICY, HOST, REFERRER_POLICY},
};

use crate::{
    protocol::{
        query::decode_path,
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

/// The page may load only its own files and call only its own port. The WebSocket address is not
/// known here, because another node may supply it.
const POLICY: HeaderValue = HeaderValue::from_static(
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; \
     connect-src 'self' ws: wss:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
);

/// `addresses` are this node's advertised addresses.
pub(super) fn handle(request: &HttpRequest, addresses: &Addresses) -> HttpResponse {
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
            Some(name) => file(name, request),
            None => HttpResponse::not_found(),
        },
    }
}

/// A redirect with the API's URL in its query, as in v2. The page ignores it.
fn redirect_with_api_url(
    location: &str,
    request: &HttpRequest,
    addresses: &Addresses,
) -> HttpResponse {
    let api = with_host(&addresses.api_url, &request.headers);
    HttpResponse::redirect(StatusCode::FOUND, &format!("{location}?apiurl={api}"))
}

/// Serves a static file, falling back to the index page.
fn file(name: &str, request: &HttpRequest) -> HttpResponse {
    let file = FILES.iter().find(|file| file.name == name).unwrap_or(&PAGE);
    let mut response = file.serve(request);
    response.headers.insert(CONTENT_SECURITY_POLICY, POLICY);
    response.headers.insert(REFERRER_POLICY, HeaderValue::from_static("no-referrer"));
    response
}

/// Fills in a missing host from the Host header, for machines without an address of their own.
fn with_host(address: &str, headers: &HeaderMap) -> String {
    let Some((scheme, port)) = address.split_once("://:") else {
        return address.to_owned();
    };
    let host = headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let host = host.rsplit_once(':').map_or(host, |(host, _)| host);
    let is_name = !host.is_empty()
        && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte));
    format!("{scheme}://{}:{port}", if is_name { host } else { "127.0.0.1" })
}

#[cfg(test)]
mod tests;
