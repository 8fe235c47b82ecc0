#![expect(clippy::unwrap_used, reason = "tests")]

use http::header::LOCATION;

use super::*;
use crate::{
    MetricsAccess, Secret,
    node::health::{Check, Health, HealthError},
    testing::{Fixture, status_and_body},
};

fn guarded() -> Fixture {
    Fixture::configured(
        |_, request| unreachable!("{request:?}"),
        |_, settings| settings.manager_token = "sec-ret".to_owned(),
    )
}

fn with_token(name: &'static str, value: &'static str) -> HeaderMap {
    let mut headers = HeaderMap::new();
    headers.insert(name, HeaderValue::from_static(value));
    headers
}

#[test]
fn unknown_paths_and_methods_are_404() {
    let fixture = Fixture::no_requests();
    let nothing = (404, "404 page not found".to_owned());
    for (method, path) in [
        ("GET", "/nope"),
        ("POST", "/health"),
        ("PUT", "/channel"),
        ("DELETE", "/channel"),
        ("GET", "//health"),
        ("GET", "/"),
        ("GET", "/message/send%00"),
        ("GET", "/..%2f..%2fsecret"),
        ("POST", "/metrics"),
        ("POST", "/v1/message/send"),
        ("GET", "/%ff%fe"),
    ] {
        let response = fixture.call(method, path, "{}");
        assert_eq!(status_and_body(&response), nothing, "{method} {path}");
        assert_eq!(response.headers.get("content-type").unwrap(), "text/plain");
        assert_eq!(response.headers.get("vary").unwrap(), "Origin");
    }
    assert_eq!(fixture.get("/%zz").0, 400);
    assert_eq!(fixture.get("/route%2Fbatch").0, 404, "it is POST");
    assert_eq!(fixture.get("/%72oute").0, 200);
}

#[test]
fn trailing_slash_redirects() {
    let fixture = Fixture::no_requests();
    let response = fixture.call("GET", "/health/?a=1", "");
    assert_eq!(response.status, StatusCode::MOVED_PERMANENTLY);
    assert_eq!(response.headers.get(LOCATION).unwrap(), "/health?a=1");
    let response = fixture.call("POST", "/user/token/", "{}");
    assert_eq!(response.status, StatusCode::TEMPORARY_REDIRECT);
    assert_eq!(response.headers.get(LOCATION).unwrap(), "/user/token");
    let response = fixture.call("GET", "/health/?a=\u{1}\r\nx: y", "");
    assert_eq!(response.headers.get(LOCATION), None, "no header injection");
}

#[test]
fn cors_preflight_succeeds() {
    for path in ["/user/token", "/nope"] {
        let origin = with_token("origin", "http://localhost:3000");
        let response = Fixture::no_requests().call_with("OPTIONS", path, "", origin);
        assert_eq!(status_and_body(&response), (204, String::new()));
        let header = |name: &str| response.headers.get(name).unwrap().to_str().unwrap().to_owned();
        assert_eq!(header("access-control-allow-origin"), "http://localhost:3000");
        assert_eq!(header("access-control-allow-credentials"), "true");
        assert_eq!(header("access-control-expose-headers"), "X-Cause");
        assert_eq!(header("access-control-allow-methods"), "POST, OPTIONS, GET, PUT,DELETE,PATCH");
        assert_eq!(
            header("access-control-allow-headers"),
            "Content-Type, Authorization, Content-Length, Accept-Encoding, X-CSRF-Token, token, accept, origin, Cache-Control, X-Requested-With, appid, noncestr, sign, timestamp"
        );
    }
}

#[test]
fn unimplemented_routes_return_501() {
    let later = (501, r#"{"msg":"not implemented yet","status":501}"#.to_owned());
    let fixture = Fixture::configured(
        |_, request| unreachable!("{request:?}"),
        |_, settings| settings.profiling_on = true,
    );
    assert_eq!(fixture.get("/debug/pprof/heap"), later);
    assert_eq!(fixture.call_manager("POST", "/metrics").status, 404);
    assert_eq!(fixture.call_manager("GET", "/%").status, 400);
    assert_eq!(fixture.call_manager("OPTIONS", "/nope").status, 204);
}

#[test]
fn series_are_empty_without_prometheus() {
    let fixture = Fixture::no_requests();
    for path in ["/metrics/app", "/metrics/cluster", "/metrics/system"] {
        assert_eq!(status_and_body(&fixture.call_manager("GET", path)), (200, "[]".to_owned()));
    }
}

#[test]
fn manager_token_is_required_except_for_health() {
    let fixture = guarded();
    let none = HeaderMap::new();
    for (method, path, headers, status) in [
        ("GET", "/nope", none.clone(), 401),
        ("GET", "/route", none.clone(), 401),
        ("GET", "/route/", none.clone(), 401),
        ("OPTIONS", "/user/token", none.clone(), 401),
        ("POST", "/message/sync", none.clone(), 401),
        ("GET", "/route?token=sec-ret", none.clone(), 401),
        ("GET", "/route", with_token("token", "wrong"), 401),
        ("GET", "/route", with_token("token", "sec-reT"), 401),
        ("GET", "/route", with_token("token", " "), 401),
        ("GET", "/route", with_token("authorization", "Bearer sec-ret"), 401),
        ("GET", "/health", none.clone(), 200),
        ("GET", "/healthz", none.clone(), 200),
        ("GET", "/readyz", none, 200),
        ("GET", "/health", with_token("token", "wrong"), 200),
        ("GET", "/route", with_token("token", "sec-ret"), 200),
        ("GET", "/nope", with_token("token", "sec-ret"), 404),
        ("OPTIONS", "/user/token", with_token("token", "sec-ret"), 204),
    ] {
        let response = fixture.call_with(method, path, "", headers);
        assert_eq!(response.status.as_u16(), status, "{method} {path}");
        if status == 401 {
            assert!(response.body.is_empty() && response.headers.is_empty());
        }
    }
    let blank = Fixture::configured(
        |_, request| unreachable!("{request:?}"),
        |_, settings| settings.manager_token = "  ".to_owned(),
    );
    assert_eq!(blank.get("/route").0, 200, "a blank token disables authentication");
}

#[test]
fn docs_are_disabled_in_release_mode() {
    let release = Fixture::configured(
        |_, request| unreachable!("{request:?}"),
        |_, settings| settings.release = true,
    );
    for path in ["/docs", "/docs/", "/docs/openapi.json"] {
        let (status, body) = release.get(path);
        assert_eq!(status, 403);
        assert!(body.contains(r#""mode":"release""#), "{body}");
    }
    let (status, body) = release.get("/docs/health");
    assert!(status == 200 && body.ends_with(r#""service":"docs","status":"disabled"}"#), "{body}");
    let open = Fixture::no_requests();
    assert!(open.get("/docs").1.contains("<code>POST /message/send</code>"));
    assert_eq!(open.call("GET", "/docs/", "").headers.get(LOCATION).unwrap(), "/docs");
    let json: serde_json::Value = serde_json::from_str(&open.get("/docs/openapi.json").1).unwrap();
    assert_eq!(json.get("openapi").unwrap(), "3.0.3");
    let slot = json.pointer("/paths/~1cluster~1slots~1{id}~1migrate/post/parameters/0/name");
    assert_eq!(slot.unwrap(), "id");
    assert!(open.get("/docs/health").1.ends_with(r#""service":"docs","status":"ok"}"#));
}

#[test]
fn migrate_result_matches_v2() {
    let (status, body) = Fixture::no_requests().get("/migrate/result");
    let expected = r#"{"status":"running","step":"message","last_err":null,"try_count":0}"#;
    assert_eq!((status, body.as_str()), (200, expected));
}

#[test]
fn health_reports_local_errors() {
    let with_health = |health: Health| {
        Fixture::configured(
            |_, request| unreachable!("{request:?}"),
            |node, _| node.health = health,
        )
    };
    let ok = (200, r#"{"status":"ok"}"#.to_owned());
    let healthy = Fixture::no_requests();
    assert_eq!(healthy.get("/health"), ok);
    assert_eq!(healthy.get("/healthz"), ok);
    // The cluster checks, here of a single node, come last: see `health`.
    let single_node = r#"{"name":"peers","ok":true,"detail":"no peers"},{"name":"replicas","ok":true,"detail":"all 0 locally led groups have 0 live voters"}]}"#;
    let checks = format!(r#"{{"status":"ok","checks":[{single_node}"#);
    assert_eq!(healthy.get("/readyz"), (200, checks));
    for (fault, text) in [
        (HealthError::NoSlots, "no slots"),
        (HealthError::SlotCount, "slot count not match"),
        (HealthError::NoLeader, "slot leader not found"),
        (HealthError::NotReady, "slot not ready"),
        (HealthError::Draining, "draining"),
        (HealthError::Storage, "storage error"),
        (HealthError::DiskStalled, "disk stalled"),
    ] {
        let fixture = with_health(Health { error: Some(fault), ..Health::default() });
        let body = format!(r#"{{"message":"{text}","status":"error"}}"#);
        assert_eq!(fixture.get("/health"), (500, body));
        assert_eq!(fixture.get("/healthz"), ok);
        let body = format!(r#"{{"status":"error","message":"{text}","checks":[{single_node}"#);
        assert_eq!(fixture.get("/readyz"), (503, body));
    }
    let check = Check { name: "slots", ok: false, detail: "63 of 64".to_owned() };
    let fixture = with_health(Health { checks: vec![check], ..Health::default() });
    assert_eq!(fixture.get("/health"), ok);
    let slots = r#"{"name":"slots","ok":false,"detail":"63 of 64"}"#;
    let body = format!(r#"{{"status":"ok","checks":[{slots},{single_node}"#);
    assert_eq!(fixture.get("/readyz"), (200, body));
}

#[test]
fn route_returns_client_addresses() {
    let fixture = Fixture::configured(
        |_, request| unreachable!("{request:?}"),
        |_, settings| {
            settings.addresses.tcp = "1.2.3.4:5100".to_owned();
            settings.addresses.ws = "ws://1.2.3.4:5200".to_owned();
            settings.addresses.intranet_tcp = "10.0.0.1:5100".to_owned();
        },
    );
    let outside = r#""tcp_addr":"1.2.3.4:5100","ws_addr":"ws://1.2.3.4:5200","wss_addr":"""#;
    let inside = r#""tcp_addr":"10.0.0.1:5100","ws_addr":"","wss_addr":"""#;
    for (query, addresses) in
        [("", outside), ("?uid=u", outside), ("?intranet=1", inside), ("?intranet=x", outside)]
    {
        assert_eq!(fixture.get(&format!("/route{query}")), (200, format!("{{{addresses}}}")));
    }
    for (query, body, addresses, uids) in [
        ("", r#"["a","b"]"#, outside, r#"["a","b"]"#),
        ("", "[]", outside, "[]"),
        ("", "null", outside, "null"),
        ("?intranet=1", r#"["a"]"#, inside, r#"["a"]"#),
    ] {
        let expected = (200, format!(r#"[{{{addresses},"uids":{uids}}}]"#));
        assert_eq!(fixture.post(&format!("/route/batch{query}"), body), expected);
    }
    let bad = (400, r#"{"msg":"数据格式有误！","status":400}"#.to_owned());
    for body in ["", "{}", "[1]", "{"] {
        assert_eq!(fixture.post("/route/batch", body), bad);
    }
}

#[test]
fn content_type_matches_v2() {
    let fixture = Fixture::no_requests();
    for (method, path) in [("GET", "/health"), ("POST", "/message/send"), ("POST", "/message/sync")]
    {
        let response = fixture.call(method, path, "{");
        let kind = response.headers.get("content-type").unwrap();
        assert_eq!(kind, "application/json; charset=utf-8");
    }
}

#[test]
fn cors_allows_only_listed_origins() {
    let fixture = Fixture::configured(
        |_, request| unreachable!("{request:?}"),
        |_, settings| settings.origins = vec!["https://app.example.com".to_owned()],
    );
    let allowed = |method: &str, origin: &'static str| {
        let response = fixture.call_with(method, "/route", "", with_token("origin", origin));
        assert_eq!(response.headers.get("vary").unwrap(), "Origin");
        let allowed = response.headers.get("access-control-allow-origin").cloned();
        assert_eq!(
            allowed.is_some(),
            response.headers.contains_key("access-control-allow-headers")
        );
        allowed.map(|value| value.to_str().unwrap().to_owned())
    };
    for method in ["GET", "OPTIONS", "DELETE"] {
        let own = allowed(method, "https://app.example.com");
        assert_eq!(own.as_deref(), Some("https://app.example.com"), "{method}");
        assert_eq!(allowed(method, "https://example.com"), None, "{method}");
    }
}

#[test]
fn metrics_require_authorization() {
    let fixture = |token: Option<&'static str>, is_open| {
        Fixture::configured(
            |_, _| jindou_core::request::Reply::Metrics(Box::default()),
            move |_, settings| {
                let token = token.map(Secret::new);
                settings.metrics = MetricsAccess { token, is_open };
                settings.manager_token = "manager".to_owned();
            },
        )
    };
    let status = |fixture: &Fixture, port: Port, path: &str, headers: HeaderMap| {
        fixture.call_at(port, "GET", path, headers).status.as_u16()
    };
    let bearer = |value: &'static str| with_token("authorization", value);
    let closed = fixture(None, false);
    for path in ["/metrics", "/metrics/app"] {
        assert_eq!(status(&closed, Port::Manager, path, HeaderMap::new()), 401, "{path}");
        assert_eq!(status(&closed, Port::Manager, path, bearer("Bearer guess")), 401, "{path}");
    }
    assert_eq!(status(&closed, Port::Manager, "/metrics", bearer("Bearer manager")), 200);
    assert_eq!(status(&closed, Port::Manager, "/metrics", with_token("token", "manager")), 200);
    assert_eq!(status(&closed, Port::Manager, "/web/", HeaderMap::new()), 200);
    // The dedicated metrics port is open and serves nothing else.
    assert_eq!(status(&closed, Port::Metrics, "/metrics", HeaderMap::new()), 200);
    for path in ["/varz", "/web/", "/manager/login", "/metrics/app", "/cluster/info"] {
        assert_eq!(
            status(&closed, Port::Metrics, path, with_token("token", "manager")),
            404,
            "{path}"
        );
    }
    let by_token = fixture(Some("prometheus"), false);
    for port in [Port::Manager, Port::Metrics] {
        assert_eq!(status(&by_token, port, "/metrics", HeaderMap::new()), 401);
        assert_eq!(status(&by_token, port, "/metrics", bearer("Bearer prometheus")), 200);
    }
    assert_eq!(status(&by_token, Port::Manager, "/varz", bearer("Bearer prometheus")), 401);
}

#[test]
fn generated_manager_token_works_once_known() {
    let generated = |token: Option<&'static str>| {
        Fixture::configured(
            |_, _| jindou_core::request::Reply::Done,
            move |node, settings| {
                node.manager_token = token.map(Secret::new);
                settings.generates_manager_token = true;
            },
        )
    };
    let status = |fixture: &Fixture, token| {
        fixture.call_with("GET", "/route", "", with_token("token", token)).status.as_u16()
    };
    assert_eq!([status(&generated(None), ""), status(&generated(None), "a")], [401, 401]);
    let known = generated(Some("abc"));
    assert_eq!([status(&known, "abc"), status(&known, "ab"), status(&known, "")], [200, 401, 401]);
}
