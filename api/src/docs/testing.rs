//! Validates the responses of every test against the OpenAPI documents.

use std::{cell::RefCell, collections::BTreeMap, slice};

use http::header::CONTENT_ENCODING;
use jindou_model::open_api::{check_response, matches_template};
use serde_json::Value;

use super::{client_document, open_api::document};
use crate::{HttpResponse, Port, client, route_spec::RouteSpec, router::table::all_routes};

/// Larger responses repeat the same shapes, and are slow to validate.
const BODY_SIZE_MAX: usize = 256 << 10;

thread_local! {
    /// By path, and whether the port is the client API.
    static DOCUMENTS: RefCell<BTreeMap<(String, bool), Value>> = RefCell::default();
}

/// Describes only one path, because each test is a process and the whole document is large.
fn document_of(path: &str, is_client: bool) -> Value {
    let is_match = |route: &&RouteSpec| matches_template(route.path, path);
    if is_client {
        return client_document(client::routes::specs().filter(is_match), "");
    }
    let groups = all_routes().filter(is_match).map(|route| ("", slice::from_ref(route)));
    document(&Vec::from_iter(groups), "", false)
}

pub(crate) fn assert_documented(port: Port, request: (&str, &str), response: &HttpResponse) {
    if response.body.len() > BODY_SIZE_MAX || response.headers.contains_key(CONTENT_ENCODING) {
        return;
    }
    let (path, is_client) = (request.1, port == Port::Client);
    // v2's response to an empty list. Generated clients cannot decode a list or an object.
    if path == "/user/onlinestatus" && response.body == r#"{"status":200}"# {
        return;
    }
    // Responses echo seqs, which tests also set beyond the int64 of the request's schema.
    let body = String::from_utf8_lossy(&response.body)
        .replace(&format!("_seq\":{}", u64::MAX), "_seq\":0");
    let result = DOCUMENTS.with_borrow_mut(|documents| {
        let entry = documents.entry((path.to_owned(), is_client));
        let document = entry.or_insert_with(|| document_of(path, is_client));
        check_response(document, request, response.status.as_u16(), body.as_bytes())
    });
    assert_eq!(result, Ok(()), "{:?}", response.body);
}
