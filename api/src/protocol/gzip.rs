//! Response compression (docs/reference/manager-api.md#manager-port).

use std::io::{self, Write as _};

use flate2::{Compression, write::GzEncoder};
use http::{
    HeaderMap, HeaderValue,
    header::{ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE, VARY},
};

use crate::{node::Node, protocol::types::HttpResponse};

/// The bytes compressed in one turn of the shard.
const SLICE_SIZE: usize = 16 << 10;

/// Whether Accept-Encoding lists gzip or `*` with a nonzero weight (RFC 9110 §12.5.3).
pub(crate) fn accepts_gzip(request: &HeaderMap) -> bool {
    let all = request.get_all(ACCEPT_ENCODING).iter().filter_map(|value| value.to_str().ok());
    let mut any = false;
    for coding in all.flat_map(|value| value.split(',')) {
        let mut parts = coding.split(';').map(str::trim);
        let name = parts.next().unwrap_or_default();
        let weight = parts.find_map(|part| part.strip_prefix("q=")).unwrap_or("1");
        let is_accepted = weight.parse::<f32>().is_ok_and(|weight| weight > 0.0);
        if name.eq_ignore_ascii_case("gzip") {
            return is_accepted;
        }
        any |= name == "*" && is_accepted;
    }
    any
}

/// Compresses the body, unless it is empty, or is a plugin's encoded or partial content.
pub(crate) async fn compress(node: &dyn Node, response: &mut HttpResponse) {
    let HttpResponse { headers, body, .. } = response;
    if body.is_empty()
        || headers.contains_key(CONTENT_ENCODING)
        || headers.contains_key(CONTENT_RANGE)
    {
        return;
    }
    if let Ok(compressed) = encode_in_slices(node, body).await {
        *body = compressed.into();
        headers.remove(CONTENT_LENGTH);
        headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        headers.append(VARY, HeaderValue::from_static("Accept-Encoding"));
    }
}

async fn encode_in_slices(node: &dyn Node, body: &[u8]) -> io::Result<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    for slice in body.chunks(SLICE_SIZE) {
        node.yield_now().await;
        encoder.write_all(slice)?;
    }
    encoder.finish()
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use flate2::read::GzDecoder;
    use futures::executor::block_on;
    use http::StatusCode;

    use super::*;
    use crate::{router::Port, testing::Fixture};

    fn decompressed(response: &HttpResponse) -> String {
        assert_eq!(response.headers.get(CONTENT_ENCODING).unwrap(), "gzip");
        assert!(response.headers.get_all(VARY).iter().any(|name| name == "Accept-Encoding"));
        io::read_to_string(GzDecoder::new(&*response.body)).unwrap()
    }

    #[test]
    fn large_body_is_compressed_once_across_turns() {
        let fixture = Fixture::no_requests();
        let text = "0123456789".repeat(SLICE_SIZE);
        let mut response = HttpResponse::json(StatusCode::OK, text.clone().into());
        for _ in 0..2 {
            block_on(compress(fixture.api.node(), &mut response));
            assert_eq!(decompressed(&response), text);
            assert_eq!(fixture.node.yields.get(), 10);
        }
    }

    #[test]
    fn only_manager_port_compresses_on_request() {
        let call = |port, method, path, accepted| {
            let headers = [(ACCEPT_ENCODING, HeaderValue::from_static(accepted))];
            Fixture::succeeding().call_at(port, method, path, headers.into_iter().collect())
        };
        let plain = call(Port::Manager, "POST", "/manager/login", "gzip;q=0");
        let compressed = call(Port::Manager, "POST", "/manager/login", "gzip, br");
        assert_eq!(decompressed(&compressed), plain.body);
        assert!(!decompressed(&call(Port::Manager, "GET", "/metrics", "gzip")).is_empty());
        for response in [
            plain,
            call(Port::Api, "GET", "/route", "gzip"),
            call(Port::Manager, "GET", "/metrics/app", "gzip"),
        ] {
            assert!(!response.body.is_empty() && !response.headers.contains_key(CONTENT_ENCODING));
        }
    }
}
