//! Guests, local operators and their links.
#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

use http::{HeaderMap, header::AUTHORIZATION};
use serde_json::{Value, json};

use super::{
    ManagerUser, OperatorCredential, PreviousSecret,
    jwt::{self, Claims},
    link::USERNAME,
    testing::{admin, admin_token, operator},
};
use crate::{
    ApiSettings, Port, Secret,
    route_spec::{Ports, Verb},
    router::table::all_routes,
    test_log,
    testing::{Fixture, MockNode, request, status_and_body, succeed},
};

fn node(configure: impl FnOnce(&mut MockNode, &mut ApiSettings)) -> Fixture {
    Fixture::configured(succeed, configure)
}

fn log_in(fixture: &Fixture, body: &Value) -> Value {
    let body = body.to_string();
    let response = fixture.call_manager_with("POST", "/manager/login", &body, HeaderMap::new());
    serde_json::from_slice(&response.body).unwrap()
}

fn bearer(token: &Value) -> HeaderMap {
    HeaderMap::from_iter([(AUTHORIZATION, token.as_str().unwrap().parse().unwrap())])
}

/// The status of a read that guests may not make.
fn read(fixture: &Fixture, token: &Value) -> u16 {
    fixture.call_manager_with("GET", "/tags", "", bearer(token)).status.as_u16()
}

/// The secret part of a new link.
fn link(fixture: &Fixture, headers: HeaderMap) -> Value {
    let response = fixture.call_with("POST", "/manager/link", "", headers);
    let link: Value = serde_json::from_slice(&response.body).unwrap();
    link["url"].as_str().unwrap().split_once("/web/#login=").unwrap().1.into()
}

#[test]
fn guest_reaches_only_its_list_even_with_all_permissions() {
    let guest = |password| ManagerUser { name: "guest".into(), password, ..admin() };
    let fixture = node(|_, settings| {
        settings.stress_on = true;
        settings.login.users = vec![guest(Secret::new("guest")), guest(Secret::new("other"))];
    });
    let login = log_in(&fixture, &json!({"username": "guest", "password": "guest"}));
    assert_eq!((&login["guest"], &login["permissions"]), (&json!(true), &json!("view:r")));
    for route in all_routes().filter(|route| route.is_served() && !route.is_for_guests) {
        let method = if route.verb == Verb::Post { "POST" } else { "GET" };
        let mut targets = vec![route.target()];
        if route.action.is_some_and(|action| action.has_dry_run) {
            targets.push(format!("/manager/plan{}", route.target()));
        }
        for (ports, port) in [(Ports::Api, Port::Api), (Ports::Manager, Port::Manager)] {
            for target in targets.iter().filter(|_| route.is_on(ports)) {
                let request = request(method, target, "{}", bearer(&login["token"]));
                let (status, body) = status_and_body(&fixture.serve(port, request));
                assert!(status == 403 && body.contains("jindou manager login"), "{target}: {body}");
            }
        }
    }
    assert_eq!(fixture.requests(), []);
    let other = log_in(&fixture, &json!({"username": "guest", "password": "other"}));
    assert_eq!(read(&fixture, &other["token"]), 200, "only the published password is limited");
}

/// Review the responses of a route before adding it.
#[test]
fn guest_list_is_pinned() {
    let mut paths = Vec::from_iter(all_routes().filter(|it| it.is_for_guests).map(|it| it.path));
    paths.sort_unstable();
    assert_eq!(
        paths.join(" "),
        "/cluster/allslot /cluster/info /cluster/node /cluster/nodes /cluster/simpleNodes /cluster/slots \
         /cluster/slots/{id}/config /cluster/slots/{id}/localReplica /cluster/slots/{id}/replicas \
         /health /healthz /manager/login /manager/logout /manager/overview /manager/samples /metrics \
         /metrics/app /metrics/cluster /metrics/system /readyz /varz/setting /web /web/ /web/{*path}"
    );
}

#[test]
fn loopback_caller_needs_the_credential_and_learns_its_file() {
    let fixture = node(|_, _| ());
    let call = |port, path, value: &str| {
        let headers = HeaderMap::from_iter([(OperatorCredential::HEADER, value.parse().unwrap())]);
        fixture.serve(port, request("POST", path, "{}", headers))
    };
    let asked = call(Port::Api, "/manager/link", OperatorCredential::UNKNOWN);
    assert_eq!(asked.status, 403);
    assert_eq!(asked.headers[OperatorCredential::FILE_HEADER], "/data/operator.header");
    assert!(test_log::lines("WARN").is_empty());
    for wrong in ["", &operator().value().replace("07", "08")] {
        let response = call(Port::Api, "/cluster/nodes/2/remove", wrong);
        assert_eq!(response.status, 403);
        assert!(response.headers["x-cause"].to_str().unwrap().contains("@operator.header"));
    }
    assert!(test_log::lines("WARN").concat().contains("@operator.header"));
    assert_eq!(call(Port::Api, "/manager/link", &operator().value()).status, 200);
    assert_eq!(call(Port::Manager, "/manager/link", &operator().value()).status, 401);
}

#[test]
fn link_opens_a_session_on_any_node_for_five_minutes() {
    let first = node(|_, _| ());
    let link = link(&first, HeaderMap::new());
    assert!(first.get_manager("/cluster/audit").1.contains(r#""act":"login_link""#));
    assert_eq!(read(&first, &link), 401, "a link is no session");
    let after = |seconds: i64| node(|node, _| node.now_ms += seconds * 1000);
    let session = log_in(&after(299), &json!({"link": link}));
    assert_eq!((&session["username"], &session["permissions"]), (&json!(USERNAME), &json!("*:*")));
    assert_eq!(read(&after(86_400), &session["token"]), 200);
    let other_cluster = node(|node, _| node.login_key = Ok(Secret::new("other")));
    for (fixture, link) in [
        (&after(300), &link),
        (&other_cluster, &link),
        (&first, &session["token"]),
        (&first, &admin_token().into()),
    ] {
        let response = log_in(fixture, &json!({"link": link}));
        assert!(response["msg"].as_str().unwrap().contains("jindou manager login"), "{response}");
    }
    for token in [&session["token"], &admin_token().into()] {
        assert_eq!(first.call_with("POST", "/manager/link", "", bearer(token)).status, 403);
    }
}

#[test]
fn link_of_a_machine_without_a_network_uses_loopback() {
    let fixture = node(|_, settings| settings.addresses.manager = ":5300".to_owned());
    let (_, body) = fixture.post("/manager/link", "");
    assert!(body.contains("http://127.0.0.1:5300/web/#login="), "{body}");
}

#[test]
fn published_jwt_secret_forges_no_operator() {
    let key = b"secret_wukongim";
    let fixture = node(|_, settings| settings.login.key = Some(Secret::new(&key[..])));
    for label in ["operator:link", "operator:session", ""] {
        let pwd = jwt::password_fingerprint(key, label, b"").filter(|_| !label.is_empty());
        let (iss, jti, pwd) = (String::new(), String::new(), pwd.unwrap_or_default());
        let claims =
            Claims { iss, exp: 4_000_000_000, iat: 0, username: USERNAME.into(), pwd, jti };
        let forged = jwt::sign(&claims, key).unwrap().into();
        assert_eq!(read(&fixture, &forged), 401);
        assert_eq!(log_in(&fixture, &json!({"link": forged}))["status"], 400);
    }
    let session = log_in(&fixture, &json!({"link": link(&fixture, HeaderMap::new())}));
    assert_eq!(read(&fixture, &session["token"]), 200);
}

#[test]
fn new_manager_token_ends_operator_sessions() {
    let with = |token: &str, previous: Option<&'static str>| {
        node(|_, settings| {
            settings.manager_token = token.to_owned();
            let manager_token = PreviousSecret::new(previous.map(Secret::new));
            settings.login.previous =
                super::PreviousSecrets { manager_token, ..Default::default() }.into();
        })
    };
    let headers = HeaderMap::from_iter([(super::TOKEN, "old".parse().unwrap())]);
    let before = with("old", None);
    let session = log_in(&before, &json!({"link": link(&before, headers)}));
    let nodes = [before, with("new", Some("old")), with("new", None)];
    assert_eq!(nodes.map(|node| read(&node, &session["token"])), [200, 200, 401]);
}
