#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

use std::net::Ipv4Addr;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, ETAG, IF_NONE_MATCH, LOCATION};

use super::*;

fn addresses() -> Addresses {
    Addresses { api_url: "http://10.0.0.1:5001".into(), ..Addresses::default() }
}

fn request(method: Method, path_and_query: &str) -> HttpRequest {
    let (path, query) = path_and_query.split_once('?').unwrap_or((path_and_query, ""));
    let mut headers = HeaderMap::new();
    headers.insert(HOST, HeaderValue::from_static("gw:15172"));
    HttpRequest {
        method,
        path: path.to_owned(),
        query: query.to_owned(),
        headers,
        body: Bytes::new(),
        peer: (Ipv4Addr::LOCALHOST, 1).into(),
    }
}

fn get(path_and_query: &str) -> HttpResponse {
    handle(&request(Method::GET, path_and_query), &addresses())
}

fn location(response: &HttpResponse) -> (u16, &str) {
    (response.status.as_u16(), response.headers[LOCATION].to_str().unwrap())
}

#[test]
fn entry_paths_use_relative_redirects() {
    assert_eq!(location(&get("/")), (302, "/chatdemo?apiurl=http://10.0.0.1:5001"));
    assert_eq!(location(&get("/login")), (302, "/chatdemo/?apiurl=http://10.0.0.1:5001"));
    assert_eq!(location(&get("/chatdemo")), (301, "/chatdemo/"));
    let with_query = "/chatdemo?apiurl=http://GW:15001&x=%20";
    assert_eq!(location(&get(with_query)), (301, "/chatdemo/?apiurl=http://GW:15001&x=%20"));
    for path in ["/chatdemo/", "/chatdemo/none/such", "/chatdemo/index.html", "/chatdemo/?apiurl=x"]
    {
        let page = get(path);
        assert_eq!(page.status, StatusCode::OK, "{path}");
        assert_eq!(page.headers[CONTENT_TYPE], "text/html; charset=utf-8");
        assert!(page.body.starts_with(b"<!doctype html>"), "{path}");
    }
}

#[test]
fn other_paths_are_404() {
    for path in ["/favicon.ico", "/health", "/route", "/web/", "/chatdemox", "/%zz", "//chatdemo/"]
    {
        assert_eq!(get(path), {
            let mut expected = HttpResponse::not_found();
            expected.headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
            expected
        });
    }
    let post = handle(&request(Method::POST, "/chatdemo/"), &addresses());
    assert_eq!(post.status, StatusCode::NOT_FOUND);
}

#[test]
fn files_have_content_type_and_etag() {
    for file in FILES {
        let path = format!("/chatdemo/{}", file.name);
        let first = get(&path);
        assert_eq!(first.headers[CONTENT_TYPE], file.content_type);
        assert!(!first.body.is_empty());
        let mut again = request(Method::GET, &path);
        again.headers.insert(IF_NONE_MATCH, first.headers[ETAG].clone());
        assert_eq!(handle(&again, &addresses()).status, StatusCode::NOT_MODIFIED);
    }
}

#[test]
fn query_does_not_change_the_policy() {
    let page = get("/chatdemo/?apiurl=http://a.example&clientapiurl=http://b.example");
    assert_eq!(page.headers[CONTENT_SECURITY_POLICY], POLICY);
}

#[test]
fn missing_host_falls_back_to_host_header() {
    let nowhere = Addresses { api_url: "http://:5001".into(), ..Addresses::default() };
    let redirect_for = |host: &'static str| {
        let mut request = request(Method::GET, "/login");
        request.headers.insert(HOST, HeaderValue::from_static(host));
        handle(&request, &nowhere).headers[LOCATION].to_str().unwrap().to_owned()
    };
    assert_eq!(redirect_for("gw:5172"), "/chatdemo/?apiurl=http://gw:5001");
    assert_eq!(redirect_for("gw"), "/chatdemo/?apiurl=http://gw:5001");
    assert_eq!(redirect_for("a b;"), "/chatdemo/?apiurl=http://127.0.0.1:5001");
}
