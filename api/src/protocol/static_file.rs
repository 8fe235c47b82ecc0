//! Static files embedded in the binary, served with gzip and cache headers.

use bytes::Bytes;
use http::{
    HeaderMap, HeaderName, HeaderValue, StatusCode,
    header::{CACHE_CONTROL, CONTENT_ENCODING, ETAG, IF_NONE_MATCH, VARY, X_CONTENT_TYPE_OPTIONS},
};

use jindou_core::model::id::fnv1a_64;

use crate::protocol::{
    gzip::accepts_gzip,
    query::Query,
    types::{HttpRequest, HttpResponse},
};

/// An embedded file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StaticFile {
    /// Its name below the path that it is served at.
    pub(crate) name: &'static str,
    pub(crate) content_type: &'static str,
    pub(crate) bytes: &'static [u8],
    /// The same, compressed with gzip by `build.rs`.
    pub(crate) gzipped: &'static [u8],
}

/// Embeds `web/dist/$page/$name`.
macro_rules! static_file {
    ($page:literal, $name:literal, $content_type:literal) => {
        $crate::protocol::static_file::StaticFile {
            name: $name,
            content_type: $content_type,
            bytes: include_bytes!(concat!(
                env!("CARGO_MANIFEST_DIR"),
                "/web/dist/",
                $page,
                "/",
                $name
            )),
            gzipped: include_bytes!(concat!(env!("OUT_DIR"), "/", $page, "/", $name)),
        }
    };
}

pub(crate) use static_file;

impl StaticFile {
    /// Serves the file, or 304 if the ETag matches. A request for this exact version (`?v=`) is
    /// cached indefinitely. Others revalidate each time: file names are stable across releases, so
    /// that all nodes serve them during an upgrade.
    pub(crate) fn serve(&self, request: &HttpRequest) -> HttpResponse {
        let version = self.version();
        let mut known = request.headers.get_all(IF_NONE_MATCH).iter();
        let mut response = if known.any(|tags| matches_etag(tags, &version)) {
            HttpResponse::empty(StatusCode::NOT_MODIFIED)
        } else {
            self.contents(&request.headers)
        };
        // A weak tag is the same for both encodings.
        if let Ok(tag) = HeaderValue::try_from(format!("W/\"{version}\"")) {
            response.headers.insert(ETAG, tag);
        }
        let is_this = Query::parse(&request.query).text("v") == version;
        let cache_control =
            if is_this { "public, max-age=31536000, immutable" } else { "no-cache" };
        let fixed: [(HeaderName, &'static str); 3] = [
            (CACHE_CONTROL, cache_control),
            (VARY, "accept-encoding"),
            (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        ];
        let fixed = fixed.map(|(name, value)| (name, HeaderValue::from_static(value)));
        response.headers.extend(fixed);
        response
    }

    /// The contents, gzipped if the client accepts it and the result is smaller.
    fn contents(&self, request: &HeaderMap) -> HttpResponse {
        let is_compressed = self.gzipped.len() < self.bytes.len() && accepts_gzip(request);
        let bytes = if is_compressed { self.gzipped } else { self.bytes };
        let content_type = HeaderValue::from_static(self.content_type);
        let mut response =
            HttpResponse::text(StatusCode::OK, content_type, Bytes::from_static(bytes));
        if is_compressed {
            response.headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        }
        response
    }

    /// Size and FNV-1a of the contents: the same on every node that runs the same build. `web/build.js` writes it into
    /// pages.
    pub(crate) fn version(&self) -> String {
        format!("{:x}-{:016x}", self.bytes.len(), fnv1a_64(self.bytes))
    }
}

/// Whether If-None-Match matches a version, using weak comparison (RFC 9110 §13.1.2).
fn matches_etag(tags: &HeaderValue, version: &str) -> bool {
    let tags = tags.to_str().unwrap_or_default().split(',').map(str::trim);
    tags.map(|tag| tag.trim_start_matches("W/").trim_matches('"'))
        .any(|tag| tag == "*" || tag == version)
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

    use std::net::Ipv4Addr;

    use http::{
        Method,
        header::{ACCEPT_ENCODING, CONTENT_TYPE},
    };

    use super::*;

    const FILE: StaticFile = StaticFile {
        name: "a.js",
        content_type: "text/javascript",
        bytes: b"hello hello",
        gzipped: b"packed",
    };

    fn fetch(query: &str, header: Option<(HeaderName, &str)>) -> HttpResponse {
        let mut headers = HeaderMap::new();
        if let Some((name, value)) = header {
            headers.insert(name, HeaderValue::from_str(value).unwrap());
        }
        FILE.serve(&HttpRequest {
            method: Method::GET,
            path: "/a.js".to_owned(),
            query: query.to_owned(),
            headers,
            body: Bytes::new(),
            peer: (Ipv4Addr::LOCALHOST, 1).into(),
        })
    }

    #[test]
    fn matching_etag_returns_304() {
        let first = fetch("", None);
        assert_eq!((first.status, &first.body[..]), (StatusCode::OK, FILE.bytes));
        assert_eq!(first.headers[CONTENT_TYPE], "text/javascript");
        let tag = first.headers[ETAG].to_str().unwrap().to_owned();
        let strong = tag.trim_start_matches("W/").to_owned();
        for tags in [tag.clone(), strong, format!("\"x\", {tag}"), "*".to_owned()] {
            let again = fetch("", Some((IF_NONE_MATCH, &tags)));
            assert_eq!((again.status, again.body.len()), (StatusCode::NOT_MODIFIED, 0), "{tags}");
        }
        assert_eq!(fetch("", Some((IF_NONE_MATCH, "\"x\""))).status, StatusCode::OK);
        assert_ne!(FILE.version(), StaticFile { bytes: b"hello hellp", ..FILE }.version());
    }

    #[test]
    fn gzip_follows_accept_encoding() {
        for (accepted, is_compressed) in [
            ("gzip, deflate, br", true),
            ("br;q=1, GZIP;q=0.5", true),
            ("*", true),
            ("*, gzip;q=0", false),
            ("identity", false),
            ("", false),
        ] {
            let response = fetch("", Some((ACCEPT_ENCODING, accepted)));
            let body = if is_compressed { FILE.gzipped } else { FILE.bytes };
            assert_eq!(response.body, body, "{accepted}");
            assert_eq!(
                response.headers.contains_key(CONTENT_ENCODING),
                is_compressed,
                "{accepted}"
            );
            assert_eq!(response.headers[VARY], "accept-encoding");
        }
    }

    #[test]
    fn only_exact_version_is_immutable() {
        let cache_control =
            |query: &str| fetch(query, None).headers[CACHE_CONTROL].to_str().unwrap().to_owned();
        assert_eq!(
            cache_control(&format!("v={}", FILE.version())),
            "public, max-age=31536000, immutable"
        );
        assert_eq!(cache_control("v=another"), "no-cache");
        assert_eq!(cache_control(""), "no-cache");
    }
}
