#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::wildcard_enum_match_arm,
    reason = "tests"
)]

use std::{cell::RefCell, collections::BTreeMap, rc::Rc};

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use jindou_core::{
    model::scan::{ScanPage, ScanRows},
    request::{Reply, Request},
};
use serde_json::{Value, json};

use super::{ManagerUser, Permission, PreviousSecret, PreviousSecrets, client_ip};
use crate::{
    HttpRequest, Secret, test_log,
    testing::{Fixture, err, message, status_and_body, success},
};

fn user(name: &str, permissions: &[(&str, &str)]) -> ManagerUser {
    let right = |(resource, actions): &(&str, &str)| Permission {
        resource: (*resource).to_owned(),
        actions: (*actions).to_owned(),
    };
    ManagerUser {
        name: name.to_owned(),
        password: Secret::new(format!("{name}-pw")),
        permissions: permissions.iter().map(right).collect(),
    }
}

/// `guest` may read, `op` may also migrate slots and kick, and `admin` has all permissions. The
/// only shard requests close connections.
fn fixture() -> Fixture {
    configured("")
}

fn configured(manager_token: &str) -> Fixture {
    let manager_token = manager_token.to_owned();
    Fixture::configured(
        |_, _| Reply::Done,
        |node, settings| {
            node.shards = 64;
            settings.manager_token = manager_token;
            settings.stress_on = true;
            settings.login.users = vec![
                user("guest", &[("*", "r")]),
                user("op", &[("slotMigrate", "rw"), ("connKick", "w"), ("*", "r")]),
                user("admin", &[("*", "*")]),
            ];
        },
    )
}

fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
    let pair = |(name, value): &(&'static str, &str)| {
        (HeaderName::from_static(name), HeaderValue::from_str(value).unwrap())
    };
    pairs.iter().map(pair).collect()
}

fn login(fixture: &Fixture, name: &str) -> Value {
    let body = json!({"username": name, "password": format!("{name}-pw")}).to_string();
    let response = fixture.call_manager_with("POST", "/manager/login", &body, HeaderMap::new());
    assert_eq!(response.status, StatusCode::OK, "{response:?}");
    serde_json::from_slice(&response.body).unwrap()
}

fn bearer(fixture: &Fixture, name: &str) -> HeaderMap {
    let token = login(fixture, name)["token"].as_str().unwrap().to_owned();
    headers(&[("authorization", &format!("Bearer {token}"))])
}

const FORBIDDEN: &str = r#"{"msg":"没有权限","status":403}"#;

#[test]
fn login_token_authenticates_on_manager_port() {
    let fixture = fixture();
    let response = login(&fixture, "op");
    assert_eq!(response["exp"], 1_735_689_600 + 30 * 86_400);
    assert_eq!(response["permissions"], "slotMigrate:rw,connKick:w,*:r");
    assert_eq!(response["username"], "op");
    let token = response["token"].as_str().unwrap();
    let get = |target: &str, provided: HeaderMap| {
        fixture.call_manager_with("GET", target, "", provided).status.as_u16()
    };
    let with = |text: String| headers(&[("authorization", &text)]);
    assert_eq!(get("/varz/setting", with(format!("Bearer {token}"))), 200);
    assert_eq!(get("/varz/setting", with(token.to_owned())), 200);
    let none = HeaderMap::new;
    assert_eq!(get(&format!("/varz/setting?Authorization={token}"), none()), 200);
    assert_eq!(get(&format!("/varz/setting?Authorization=Bearer%20{token}"), none()), 200);
    assert_eq!(get("/nope", with(token.to_owned())), 404);
    for bad in ["", " ", "Bearer ", "Bearer x", "Bearer a.b.c", "Basic eDp5"] {
        assert_eq!(get("/varz/setting", with(bad.to_owned())), 401, "{bad}");
    }
    assert_eq!(get("/varz/setting", with(format!("Bearer {token}x"))), 401);
    assert_eq!(
        get("/varz/setting", headers(&[("token", "")])),
        401,
        "an unset manager token matches nothing"
    );
}

#[test]
fn expired_and_foreign_tokens_are_rejected() {
    let ours = fixture();
    let token = bearer(&ours, "admin");
    for (change, error) in [
        (7_i64, "Invalid token: the token is expired"),
        (0, "Invalid token: the token's signature is invalid"),
    ] {
        let theirs = Fixture::configured(
            |_, _| Reply::Done,
            |node, _| {
                node.now_ms += change * 5 * 86_400_000;
                if change == 0 {
                    node.login_key = Ok(Secret::new("another"));
                }
            },
        );
        let response = theirs.call_manager_with("GET", "/varz/setting", "", token.clone());
        assert_eq!(status_and_body(&response), (401, json!({"error": error}).to_string()));
    }
    let keyless = Fixture::configured(
        |_, _| Reply::Done,
        |node, _| node.login_key = Err("no majority".to_owned()),
    );
    let response = keyless.call_manager_with("GET", "/varz/setting", "", token);
    assert_eq!(response.status, StatusCode::UNAUTHORIZED);
    let body = r#"{"username":"guest","password":"guest"}"#;
    assert_eq!(keyless.post("/manager/login", body), err("没有配置jwt.secret"));
}

#[test]
fn manager_port_requires_login_except_for_public_paths() {
    let fixture = fixture();
    for path in ["/", "/varz", "/cluster/nodes", "/connz", "/user/token", "/nope", "/favicon.ico"]
        .into_iter()
        .chain(["/webx", "/metricsx", "/manager", "/manager/loginx"])
    {
        let response = fixture.call_manager("GET", path);
        let body = r#"{"error":"Authorization header is required"}"#.to_owned();
        assert_eq!(status_and_body(&response), (401, body), "{path}");
        assert_eq!(response.headers["content-type"], "application/json; charset=utf-8");
    }
    for (path, status) in [
        ("/web", 301),
        ("/web/", 200),
        ("/web/login", 200),
        ("/web/none/such", 200),
        ("/web/index.html", 301),
        ("/metrics/app", 200),
        ("/metrics/nope", 404),
        ("/manager/login", 404),
    ] {
        assert_eq!(fixture.call_manager("GET", path).status.as_u16(), status, "{path}");
    }
    let page = fixture.call_manager("GET", "/web/cluster/nodes");
    assert!(page.body.starts_with(b"<!doctype html>"));
    assert_eq!(fixture.call_manager("GET", "/web").headers["location"], "/web/");
    let logo = fixture.call_manager("GET", "/web/logo.png");
    assert_eq!(logo.headers["content-type"], "image/png");
    assert_eq!(fixture.call("GET", "/web/", "").status, StatusCode::NOT_FOUND);
}

#[test]
fn guest_is_read_only() {
    let fixture = fixture();
    let guest = bearer(&fixture, "guest");
    for (method, path) in [
        ("GET", "/plugins"),
        ("GET", "/varz/setting"),
        ("GET", "/cluster/devtools/checkLogConflict"),
    ] {
        let response = fixture.call_manager_with(method, path, "", guest.clone());
        assert_eq!(response.status, StatusCode::OK, "{path}");
    }
    for path in [
        "/cluster/slots/1/migrate",
        "/cluster/slots/1/election",
        "/cluster/nodes/1/remove",
        "/cluster/nodes/1/keep",
        "/cluster/nodes/1/add",
        "/cluster/nodes/1/replace",
        "/cluster/channels/g/2/migrate",
        "/cluster/channels/g/2/start",
        "/cluster/channels/g/2/stop",
        "/conn/kick",
        "/conn/remove",
        "/tag/remove",
        "/plugin/bind",
        "/plugin/unbind",
        "/plugin/uninstall",
        "/pluginconfig/p",
        "/stress/add",
        "/stress/remove",
        "/stress/start",
        "/stress/stop",
        "/plugins/p/x",
    ] {
        let forbidden = (403, FORBIDDEN.to_owned());
        for body in ["{}", "{", ""] {
            let response = fixture.call_manager_with("POST", path, body, guest.clone());
            assert_eq!(status_and_body(&response), forbidden, "{path} on the manager port");
            // A logged-in user has the same permissions on the API port.
            let response = fixture.call_with("POST", path, body, guest.clone());
            assert_eq!(status_and_body(&response), forbidden, "{path} on the API port");
        }
    }
    assert!(fixture.node.changes.borrow().is_empty() && fixture.requests().is_empty());
}

#[test]
fn permissions_apply_per_resource() {
    let fixture = fixture();
    let op = bearer(&fixture, "op");
    let post = |path: &str, provided: &HeaderMap| {
        status_and_body(&fixture.call_manager_with("POST", path, "{}", provided.clone()))
    };
    let forbidden = (403, FORBIDDEN.to_owned());
    assert_eq!(
        post("/cluster/slots/1/migrate", &op),
        err("migrateFrom or migrateTo is 0"),
        "reaches the route's validation"
    );
    assert_eq!(post("/conn/kick", &op), err("conn_id is 0"));
    assert_eq!(post("/cluster/slots/1/election", &op), forbidden);
    assert_eq!(post("/conn/remove", &op), forbidden);
    let admin = bearer(&fixture, "admin");
    assert_eq!(post("/conn/remove", &admin), err("conn_id is 0"));
    assert_eq!(post("/stress/add", &admin), err("请求压测机失败！"));
    assert_eq!(post("/message/send", &admin).0, 404, "it is not on this port");
}

const REVOKED: &str = r#"{"error":"the login has been revoked"}"#;

/// A node with these users, after a restart.
fn restarted(users: Vec<ManagerUser>) -> Fixture {
    Fixture::configured(|_, _| Reply::Done, |_, settings| settings.login.users = users)
}

#[test]
fn user_removal_or_password_change_revokes_login() {
    let admin = bearer(&fixture(), "admin");
    let all = || user("admin", &[("*", "*")]);
    let send_request = |users, on_manager_port: bool| {
        let after = restarted(users);
        let response = if on_manager_port {
            after.call_manager_with("GET", "/varz/setting", "", admin.clone())
        } else {
            after.call_with("POST", "/plugin/bind", "{}", admin.clone())
        };
        status_and_body(&response)
    };
    assert_eq!(send_request(vec![all()], true).0, 200);
    assert_eq!(send_request(vec![user("op", &[("*", "*")])], true), (401, REVOKED.to_owned()));
    let changed = || ManagerUser { password: Secret::new("new"), ..all() };
    assert_eq!(send_request(vec![changed()], true), (401, REVOKED.to_owned()));
    assert_eq!(send_request(vec![changed()], false), (403, FORBIDDEN.to_owned()));
    assert_eq!(send_request(vec![all()], false), err("plugin_no and uid is required"));
}

/// A token without a password fingerprint.
fn foreign_token() -> HeaderMap {
    let key = Secret::new("drawn");
    let (iss, username) = (String::new(), "admin".to_owned());
    let (pwd, jti) = (String::new(), String::new());
    let claims = super::jwt::Claims { iss, exp: i64::MAX, iat: 0, username, pwd, jti };
    headers(&[("authorization", &super::jwt::sign(&claims, key.reveal()).unwrap())])
}

#[test]
fn token_without_fingerprint_needs_jwt_secret() {
    let send_request = |key: Option<Secret>| {
        let fixture = Fixture::configured(
            |_, _| Reply::Done,
            |_, settings| {
                settings.login.users = vec![user("admin", &[("*", "*")])];
                settings.login.key = key;
            },
        );
        fixture.call_manager_with("GET", "/varz/setting", "", foreign_token()).status.as_u16()
    };
    assert_eq!(send_request(None), 401);
    assert_eq!(send_request(Some(Secret::new("drawn"))), 200);
}

/// A mock of the metadata group's keys.
#[derive(Clone, Default)]
struct MockMetadata(Rc<RefCell<BTreeMap<String, Bytes>>>);

impl MockMetadata {
    fn reply(&self, request: &Request) -> Reply {
        match request {
            Request::ReadClusterKeys { prefix } => {
                let all = self.0.borrow();
                let found = all.iter().filter(|(key, _)| key.starts_with(prefix));
                Reply::ClusterKeys(found.map(|(k, v)| (k.clone(), v.clone())).collect())
            }
            Request::SwapClusterKeys(swap) => {
                for write in &swap.changes {
                    self.0.borrow_mut().remove(&write.key);
                    if !write.value.is_empty() {
                        let value = Bytes::copy_from_slice(&write.value);
                        self.0.borrow_mut().insert(write.key.clone(), value);
                    }
                }
                Reply::Done
            }
            _ => Reply::Done,
        }
    }
}

#[test]
fn logout_revokes_one_login() {
    let stored = MockMetadata::default();
    let metadata = stored.clone();
    let fixture = Fixture::configured(
        move |_, request| metadata.reply(request),
        |node, settings| {
            node.logouts = stored.0.clone();
            settings.login.users = vec![user("admin", &[("*", "*")]), user("op", &[("*", "r")])];
        },
    );
    let get = |provided: &HeaderMap| {
        status_and_body(&fixture.call_manager_with("GET", "/varz/setting", "", provided.clone()))
    };
    let end = |provided: &HeaderMap| {
        status_and_body(&fixture.call_manager_with("POST", "/manager/logout", "", provided.clone()))
    };
    let (one, other) = (bearer(&fixture, "admin"), bearer(&fixture, "admin"));
    assert_eq!(end(&one), success());
    assert_eq!(get(&one), (401, REVOKED.to_owned()));
    assert_eq!(end(&one), (401, REVOKED.to_owned()));
    assert_eq!(get(&other).0, 200);
    // Exceeding the per-user limit revokes all of that user's logins.
    let op = bearer(&fixture, "op");
    for _ in 0..200 {
        assert_eq!(end(&bearer(&fixture, "admin")), success());
    }
    assert_eq!(get(&other).0, 401);
    assert_eq!(stored.0.borrow().len(), 1);
    assert_eq!(get(&op).0, 200);
    assert_eq!(fixture.post("/manager/logout", ""), err("the request has no valid login token"));
}

#[test]
fn reads_require_read_permission() {
    let fixture = Fixture::configured(
        |_, request| match request {
            Request::Scan(_) => Reply::Scanned(Box::new(ScanPage {
                rows: ScanRows::Messages(vec![message(1, "g1", 2).into()]),
                next: None,
            })),
            _ => Reply::Done,
        },
        |_, settings| {
            settings.login.users = vec![
                user("guest", &[("*", "r")]),
                user("mover", &[("slotMigrate", "w")]),
                user("viewer", &[("view", "r")]),
            ];
        },
    );
    let send_request = |name: &str, method: &str, target: &str| {
        status_and_body(&fixture.call_manager_with(method, target, "{}", bearer(&fixture, name)))
    };
    let forbidden = (403, FORBIDDEN.to_owned());
    assert_eq!(send_request("mover", "GET", "/varz/setting"), forbidden);
    assert_eq!(send_request("mover", "POST", "/cluster/channel/status"), forbidden);
    assert_eq!(send_request("viewer", "GET", "/varz/setting").0, 200);
    let messages = "/cluster/messages?channel_id=g1&channel_type=2";
    let payload = |name| {
        let response: Value = serde_json::from_str(&send_request(name, "GET", messages).1).unwrap();
        response["data"][0]["payload"].clone()
    };
    assert_eq!(payload("guest"), "bTE=");
    assert_eq!(payload("viewer"), "");
    // Searching payloads requires permission to read them.
    assert_eq!(send_request("viewer", "GET", &format!("{messages}&payload=bTE=")), forbidden);
    assert_eq!(send_request("viewer", "POST", "/cluster/message/eventsync"), forbidden);
    assert_eq!(send_request("guest", "POST", "/cluster/message/eventsync").0, 400);
}

#[test]
fn plugin_output_requires_message_content() {
    use crate::node::plugin::{PluginInfo, PluginReply};
    let fixture = Fixture::configured(crate::testing::succeed, |node, settings| {
        let last_error = "process exited: exit status: 2; panic: secret; text".to_owned();
        let list = PluginReply::List(vec![PluginInfo { last_error, ..PluginInfo::default() }]);
        let peer = jindou_core::model::id::NodeId(2);
        node.peer_responses = vec![(peer, Ok(serde_json::to_string(&list).unwrap()))];
        settings.login.users = vec![
            user("guest", &[("*", "r"), ("pluginCall", "w")]),
            user("viewer", &[("view", "r"), ("pluginCall", "w")]),
        ];
    });
    let call = |name: &str, method: &str, target: &str| {
        status_and_body(&fixture.call_manager_with(method, target, "", bearer(&fixture, name)))
    };
    for (method, target) in
        [("GET", "/pluginlogs/p"), ("GET", "/plugins/p/"), ("POST", "/plugins/p/search")]
    {
        assert_eq!(call("viewer", method, target), (403, FORBIDDEN.to_owned()), "{target}");
        assert!(call("guest", method, target).1.contains("plugin not found"), "{target}");
    }
    assert_eq!(call("viewer", "POST", crate::search::PATH), (403, FORBIDDEN.to_owned()));
    assert!(call("guest", "POST", crate::search::PATH).1.contains("invalid_request"));
    for target in ["/plugins?node_id=2", "/manager/plugins"] {
        let (_, body) = call("viewer", "GET", target);
        assert!(body.contains(r#""last_error":"process exited: exit status: 2""#), "{body}");
        assert!(call("guest", "GET", target).1.contains("secret; text"));
    }
}

#[test]
fn manager_token_has_all_permissions() {
    let fixture = configured("sec-ret");
    let right = headers(&[("token", "sec-ret")]);
    let get = |provided: &HeaderMap| {
        fixture.call_manager_with("GET", "/varz/setting", "", provided.clone()).status.as_u16()
    };
    assert_eq!(get(&right), 200);
    assert_eq!(get(&headers(&[("token", "sec-reT")])), 401);
    assert_eq!(get(&headers(&[("token", "")])), 401);
    let post = |path| fixture.call_manager_with("POST", path, "{}", right.clone());
    assert_eq!(status_and_body(&post("/conn/kick")), err("conn_id is 0"));
    assert_eq!(
        status_and_body(&post("/cluster/slots/1/migrate")),
        err("migrateFrom or migrateTo is 0")
    );
    assert_eq!(
        fixture.post("/manager/login", "{}").0,
        401,
        "the API port always requires the token"
    );
}

#[test]
fn manager_uid_cannot_log_in() {
    let fixture = Fixture::configured(
        |_, _| Reply::Done,
        |_, settings| settings.login.users.push(user("admin", &[("*", "*")])),
    );
    for name in ["____manager", "____system", ""] {
        for password in ["x", "guest", "____manager"] {
            let body = json!({"username": name, "password": password}).to_string();
            assert_eq!(fixture.post("/manager/login", &body).0, 400, "{name} {password}");
        }
    }
    // The manager uid is not a user, even in a correctly signed token.
    let key = Secret::new("drawn");
    let username = "____manager".to_owned();
    let pwd = super::jwt::password_fingerprint(key.reveal(), &username, b"").unwrap();
    let (iss, jti) = (String::new(), String::new());
    let claims = super::jwt::Claims { iss, exp: i64::MAX, iat: 0, username, pwd, jti };
    let token = super::jwt::sign(&claims, key.reveal()).unwrap();
    let provided = headers(&[("authorization", &token)]);
    let response = fixture.call_manager_with("POST", "/conn/kick", "{}", provided);
    assert_eq!(status_and_body(&response), (401, REVOKED.to_owned()));
}

#[test]
fn anonymous_api_access_matches_v2() {
    let fixture = fixture();
    let remote = |path| status_and_body(&fixture.call_from_remote("POST", path, "{}"));
    assert_eq!(remote("/conn/kick"), err("conn_id is 0"));
    assert_eq!(remote("/conn/remove"), err("conn_id is 0"));
    // Binding users to plugins requires a token, as in v2.
    assert_eq!(fixture.post("/plugin/bind", "{}"), (403, FORBIDDEN.to_owned()));
    for path in ["/cluster/slots/1/migrate", "/cluster/channels/g/2/stop", "/stress/start"] {
        assert_eq!(remote(path), (403, FORBIDDEN.to_owned()), "{path}");
        let local = fixture.post(path, "{}");
        assert_ne!(local.0, 403, "{path} from a local operator");
    }
    let nonsense = headers(&[("authorization", "Bearer nonsense")]);
    assert_eq!(fixture.call_with("GET", "/varz/setting", "", nonsense).status, StatusCode::OK);
}

#[test]
fn invalid_tokens_are_counted_and_logged_by_address() {
    let fixture = configured("secret");
    for pairs in [
        [("token", "guess"), ("x-forwarded-for", "203.0.113.9")],
        [("authorization", "Bearer a.b.c"), ("x-forwarded-for", "203.0.113.9")],
    ] {
        let response = fixture.call_manager_with("GET", "/varz", "", headers(&pairs));
        assert_eq!(response.status, StatusCode::UNAUTHORIZED);
    }
    // A browser that has not logged in yet.
    assert_eq!(fixture.call_manager("GET", "/varz").status, StatusCode::UNAUTHORIZED);
    let provided = headers(&[("token", "guess"), ("x-forwarded-for", "203.0.113.8")]);
    let response = fixture.call_with("POST", "/user/token", "{}", provided);
    assert_eq!(response.status, StatusCode::UNAUTHORIZED);
    assert_eq!(fixture.api.state.settings.login.attempts.rejections(), (3, 0));
    let warnings = test_log::lines("WARN");
    assert_eq!(warnings.len(), 2, "{warnings:?}");
    assert!(
        warnings[0].contains("203.0.113.9") && warnings[1].contains("203.0.113.8"),
        "{warnings:?}"
    );
    assert!(!warnings.iter().any(|line| line.contains("guess") || line.contains("secret")));
}

#[test]
fn login_errors_match_v2() {
    let fixture = fixture();
    for (body, text) in [
        ("{}", "密码不能为空"),
        (r#"{"username":"guest"}"#, "密码不能为空"),
        (r#"{"username":"","password":"x"}"#, "用户名不能为空"),
        (r#"{"username":"guest","password":"x"}"#, "用户名或密码错误"),
        (r#"{"username":"no","password":"guest-pw"}"#, "用户名或密码错误"),
        (r#"{"username":"guest","password":"guest-pw "}"#, "用户名或密码错误"),
        ("{", "unexpected EOF"),
        ("", "EOF"),
    ] {
        assert_eq!(fixture.post("/manager/login", body), err(text), "{body}");
    }
    for body in [r#"{"username":1,"password":"x"}"#, "[]", r#"{"password":{}}"#] {
        assert_eq!(fixture.post("/manager/login", body).0, 400, "{body}");
    }
}

#[test]
fn failed_logins_are_rate_limited_per_address() {
    let fixture = fixture();
    let from = |address: &str, password: &str| {
        let body = json!({"username": "guest", "password": password}).to_string();
        let provided = headers(&[("x-forwarded-for", address)]);
        fixture.call_manager_with("POST", "/manager/login", &body, provided)
    };
    let mut limited = 0;
    for n in 0..30 {
        let response = from("203.0.113.9", &format!("guess-{n}"));
        if response.status == StatusCode::TOO_MANY_REQUESTS {
            limited += 1;
            assert_eq!(response.headers["retry-after"], "5");
        }
    }
    assert_eq!(limited, 10);
    let warnings = test_log::lines("WARN").join("\n");
    assert!(
        warnings.contains("203.0.113.9") && warnings.contains("too many failed logins"),
        "{warnings}"
    );
    assert!(!warnings.contains("guess-"), "{warnings}");
    let locked_out = from("203.0.113.9", "guest-pw");
    assert_eq!(locked_out.status, StatusCode::TOO_MANY_REQUESTS, "also for the right password");
    assert_eq!(from("203.0.113.10", "guest-pw").status, StatusCode::OK);
    for _ in 0..100 {
        assert_eq!(
            from("203.0.113.11", "guest-pw").status,
            StatusCode::OK,
            "successful logins are not limited"
        );
    }
    assert_eq!(fixture.api.state.settings.login.attempts.counts(), (20, 11));
}

#[test]
fn forwarding_headers_require_trusted_proxy() {
    let trusted = ["10.0.0.0/8", "127.0.0.1"].map(|block| block.parse().unwrap());
    let trusted = trusted.into_iter().collect();
    let seen = RefCell::new(HttpRequest {
        method: Method::GET,
        path: "/".to_owned(),
        query: String::new(),
        headers: HeaderMap::new(),
        body: Bytes::new(),
        peer: ([10, 0, 0, 1], 1).into(),
    });
    let ip = |peer: &str, pairs: &[(&'static str, &str)]| {
        let mut request = seen.borrow_mut();
        request.peer = format!("{peer}:1").parse().unwrap();
        request.headers = headers(pairs);
        client_ip(&request, &trusted).to_string()
    };
    const FORWARDED: &str = "x-forwarded-for";
    assert_eq!(ip("198.51.100.1", &[(FORWARDED, "203.0.113.1")]), "198.51.100.1");
    assert_eq!(ip("10.0.0.1", &[]), "10.0.0.1");
    assert_eq!(ip("[::ffff:10.0.0.1]", &[(FORWARDED, "203.0.113.1")]), "203.0.113.1");
    // A client can forge leading entries; the proxy appends its own last.
    assert_eq!(ip("10.0.0.1", &[(FORWARDED, "1.1.1.1, 203.0.113.1, 10.0.0.2")]), "203.0.113.1");
    assert_eq!(ip("10.0.0.1", &[(FORWARDED, "10.0.0.3, 10.0.0.2")]), "10.0.0.3");
    assert_eq!(ip("127.0.0.1", &[("x-real-ip", "203.0.113.2")]), "203.0.113.2");
    assert_eq!(ip("127.0.0.1", &[(FORWARDED, "nonsense"), ("x-real-ip", "?")]), "127.0.0.1");
}

fn manager_status(fixture: &Fixture, provided: HeaderMap) -> u16 {
    fixture.call_manager_with("GET", "/varz/setting", "", provided).status.as_u16()
}

#[test]
fn previous_secrets_are_accepted_and_their_use_is_recorded() {
    let old = || PreviousSecret::new(Some(Secret::new("old")));
    let previous =
        PreviousSecrets { manager_token: old(), login_key: old(), ..PreviousSecrets::default() };
    let node = |secret: &'static str, previous: PreviousSecrets| {
        Fixture::configured(
            |_, _| Reply::Done,
            |_, settings| {
                settings.manager_token = secret.to_owned();
                settings.login.key = Some(Secret::new(secret));
                settings.login.previous = previous.into();
                settings.login.users = vec![user("admin", &[("*", "*")])];
            },
        )
    };
    let [before, after] = ["old", "new"].map(|secret| node(secret, PreviousSecrets::default()));
    let during = node("new", previous.clone());
    let token = |token| headers(&[("token", token)]);
    for (old, new, usage) in [
        (token("old"), token("new"), &previous.manager_token),
        (bearer(&before, "admin"), bearer(&during, "admin"), &previous.login_key),
    ] {
        assert_eq!((manager_status(&during, new.clone()), usage.last_used_s()), (200, 0));
        assert_eq!(manager_status(&during, old.clone()), 200);
        assert_eq!(usage.last_used_s(), 1_735_689_600);
        assert_eq!([old, new].map(|provided| manager_status(&after, provided)), [401, 200]);
    }
    assert_eq!(["", "other"].map(|text| manager_status(&during, token(text))), [401, 401]);
}

#[test]
fn user_can_have_two_passwords() {
    let admin = user("admin", &[("*", "*")]);
    let other = ManagerUser { password: Secret::new("other"), ..admin.clone() };
    let [both, rotated] = [vec![other.clone(), admin], vec![other]].map(|users| {
        Fixture::configured(|_, _| Reply::Done, |_, settings| settings.login.users = users)
    });
    let session = bearer(&both, "admin");
    assert_eq!(manager_status(&both, session.clone()), 200);
    assert_eq!(manager_status(&rotated, session), 401);
}
