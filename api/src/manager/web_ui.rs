//! Serves the manager's web UI, built from `api/web/src/manager`, under /web. It is a single-page
//! application, so unknown paths return the index.

use http::{
    HeaderName, HeaderValue, StatusCode,
    header::{CONTENT_SECURITY_POLICY, REFERRER_POLICY, X_FRAME_OPTIONS},
};

use crate::protocol::{
    static_file::{StaticFile, static_file},
    types::{HttpRequest, HttpResponse},
};

const INDEX: StaticFile = static_file!("manager", "index.html", "text/html; charset=utf-8");
const FILES: [StaticFile; 5] = [
    static_file!("manager", "app.js", "text/javascript; charset=utf-8"),
    static_file!("manager", "app.css", "text/css; charset=utf-8"),
    static_file!("manager", "icon.svg", "image/svg+xml"),
    static_file!("manager", "logo.png", "image/png"),
    static_file!("manager", "licences.txt", "text/plain; charset=utf-8"),
];

/// Restricts the UI to its own files and node, and forbids framing to prevent clickjacking.
const HEADERS: [(HeaderName, HeaderValue); 3] = [
    (
        CONTENT_SECURITY_POLICY,
        HeaderValue::from_static(
            "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
             connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
        ),
    ),
    // For browsers that don't know frame-ancestors.
    (X_FRAME_OPTIONS, HeaderValue::from_static("DENY")),
    (REFERRER_POLICY, HeaderValue::from_static("no-referrer")),
];

/// GET /web, /web/ and everything below, by decoded path.
pub(crate) fn page(path: &str, request: &HttpRequest) -> HttpResponse {
    if matches!(path, "/web" | "/web/index.html") {
        return HttpResponse::redirect(StatusCode::MOVED_PERMANENTLY, "/web/");
    }
    let name = path.strip_prefix("/web/").unwrap_or_default();
    let file = FILES.iter().find(|file| file.name == name).unwrap_or(&INDEX);
    let mut response = file.serve(request);
    response.headers.extend(HEADERS);
    response
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    /// File URLs contain a content hash, on which `build.js` and the server must agree.
    #[test]
    fn index_references_files_by_content_hash() {
        let index = str::from_utf8(INDEX.bytes).unwrap();
        for name in ["app.js", "app.css"] {
            let file = FILES.iter().find(|file| file.name == name).unwrap();
            let address = format!("\"/web/{name}?v={}\"", file.version());
            assert!(index.contains(&address), "{address} in {index}");
        }
    }

    #[test]
    fn bundle_is_small() {
        let sizes = FILES.iter().filter(|file| file.name.starts_with("app."));
        let size: usize = sizes.map(|file| file.gzipped.len()).sum();
        assert!(size < 250 << 10, "{size} bytes");
    }
}
