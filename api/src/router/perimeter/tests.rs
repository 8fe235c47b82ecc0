#![expect(clippy::unwrap_used, reason = "tests")]

use proptest::prelude::*;

use super::*;
use crate::{
    ApiSettings, HttpResponse, Port,
    route_spec::{Ports, Verb},
    router::table::all_routes,
    test_log,
    testing::{Fixture, request, status_and_body},
};

type Headers<'a> = &'a [(&'static str, &'a str)];

const PRIVATE: &str = "10.0.0.9";
const PUBLIC: &str = "198.51.100.9";
const READ: &str = "GET /varz/setting";
const WRITE: &str = "POST /route/batch";

/// Any shard request panics.
fn fixture(configure: impl FnOnce(&mut ApiSettings)) -> Fixture {
    Fixture::configured(|_, request| panic!("{request:?}"), |_, settings| configure(settings))
}

fn call(fixture: &Fixture, peer: &str, line: &str, pairs: Headers<'_>) -> HttpResponse {
    let (method, target) = line.split_once(' ').unwrap();
    let pair = |&(name, value): &(_, &str)| {
        (HeaderName::from_static(name), value.as_bytes().try_into().unwrap())
    };
    let mut request = request(method, target, "[]", pairs.iter().map(pair).collect());
    request.peer = SocketAddr::new(peer.parse().unwrap(), 4711);
    fixture.serve(Port::Api, request)
}

/// The rule that a response names.
fn broken(fixture: &Fixture, peer: &str, line: &str, pairs: Headers<'_>) -> Option<Rule> {
    let (status, body) = status_and_body(&call(fixture, peer, line, pairs));
    let rules = [Rule::Address, Rule::Origin, Rule::UnknownPage, Rule::Host];
    let rule = rules.into_iter().find(|rule| body.contains(&rule.to_string()));
    assert_eq!(status == 403, rule.is_some(), "{line} {pairs:?}: {status} {body}");
    rule
}

#[test]
fn outsiders_reach_only_health_checks() {
    let fixture = fixture(|settings| (settings.stress_on, settings.profiling_on) = (true, true));
    let outsiders: [(&str, Headers<'_>, Rule); 3] = [
        (PUBLIC, &[], Rule::Address),
        (PRIVATE, &[("x-forwarded-for", PUBLIC)], Rule::Address),
        (PRIVATE, &[("origin", "https://evil.example")], Rule::Origin),
    ];
    for route in all_routes().filter(|route| route.is_on(Ports::Api)) {
        let method = if route.verb == Verb::Post { "POST" } else { "GET" };
        let target = route.target();
        for (peer, headers, rule) in outsiders {
            let found = |line: String| broken(&fixture, peer, &line, headers);
            assert_eq!(found(format!("{method} {target}")), (!route.is_health).then_some(rule));
            assert_eq!(found(format!("OPTIONS {target}")), Some(rule));
            assert_eq!(found(format!("POST /manager/plan{target}")), Some(rule));
        }
    }
}

#[test]
fn peer_must_be_private_trusted_or_this_machine() {
    let fixture = fixture(|settings| {
        settings.login.trusted_proxies = ["203.0.113.0/24".parse().unwrap()].into_iter().collect();
    });
    let own = "192.0.2.1";
    for peer in ["127.0.0.1", "::1", "::ffff:10.0.0.9", "fd00::9", "100.64.0.1", "203.0.113.7", own]
    {
        assert_eq!(broken(&fixture, peer, WRITE, &[]), None, "{peer}");
    }
    let forged = [("x-forwarded-for", PRIVATE), ("x-real-ip", PRIVATE)];
    for peer in [PUBLIC, "::ffff:198.51.100.9", "2001:db8::9", "172.32.0.1"] {
        assert_eq!(broken(&fixture, peer, WRITE, &forged), Some(Rule::Address), "{peer}");
    }
    let warnings = test_log::lines("WARN").join("\n");
    assert!(warnings.contains(PUBLIC) && warnings.contains("set managerToken"), "{warnings}");
}

#[test]
fn forged_headers_do_not_hide_a_public_client() {
    let fixture = fixture(|_| ());
    let public: [Headers<'_>; 9] = [
        &[("x-forwarded-for", "10.0.0.1, 198.51.100.9")],
        &[("x-forwarded-for", "10.0.0.1"), ("x-forwarded-for", "198.51.100.9:4711")],
        &[("x-forwarded-for", "8.8.8.8"), ("x-real-ip", PUBLIC)],
        &[("x-forwarded-for", "10.0.0.1"), ("x-real-ip", PUBLIC)],
        &[("x-forwarded-for", "é, 198.51.100.9")],
        &[("x-forwarded-for", "unknown")],
        &[("x-real-ip", "::ffff:198.51.100.9")],
        &[("forwarded", r#"proto=https;For="[2001:db8::9]:4711""#)],
        &[("forwarded", r#"by=", for=198.51.100.9"#)],
    ];
    for headers in public {
        assert_eq!(broken(&fixture, PRIVATE, WRITE, headers), Some(Rule::Address), "{headers:?}");
    }
    let private = [
        ("x-forwarded-for", "10.0.0.1:80, fd00::1"),
        ("x-real-ip", ""),
        ("forwarded", r#"for="[fd00::1]";by=203.0.113.7;host=example.com"#),
    ];
    assert_eq!(broken(&fixture, PRIVATE, WRITE, &private), None);
}

#[test]
fn only_loopback_origins_are_allowed_by_default() {
    let fixture = fixture(|_| ());
    for origin in
        ["http://localhost:3000", "https://localhost", "http://127.0.0.1:81", "http://[::1]"]
    {
        let response = call(&fixture, PRIVATE, WRITE, &[("origin", origin)]);
        assert_eq!(response.status, 200, "{origin}");
        assert_eq!(response.headers.get("access-control-allow-origin").unwrap(), origin);
    }
    for origin in [
        "null",
        "",
        "loopback",
        "http://localhost.evil.example",
        "http://127.0.0.1.evil.example",
        "http://localhost:80@evil.example",
        "http://10.0.0.9:5001",
        "file://localhost",
    ] {
        let response = call(&fixture, PRIVATE, WRITE, &[("origin", origin)]);
        assert_eq!(response.status, 403, "{origin}");
        assert!(!response.headers.contains_key("access-control-allow-origin"), "{origin}");
    }
}

#[test]
fn explicit_settings_win() {
    let any_origin = fixture(|settings| settings.origins = vec!["*".to_owned()]);
    assert_eq!(broken(&any_origin, PRIVATE, WRITE, &[("origin", "null")]), None);
    assert_eq!(broken(&any_origin, PUBLIC, WRITE, &[]), Some(Rule::Address));
    let with_token = fixture(|settings| settings.manager_token = "t".to_owned());
    let headers = [("token", "t"), ("origin", "https://a.example"), ("host", "b.example")];
    assert_eq!(call(&with_token, PUBLIC, READ, &headers).status, 200);
}

#[test]
fn get_needs_a_host_that_cannot_be_rebound() {
    let fixture =
        fixture(|settings| settings.own_urls = vec!["https://u:p@IM.example.com/v1".into()]);
    let own = "10.0.0.9:5001 203.0.113.7 [::1]:5001 [::ffff:10.0.0.9] wukongim:5001 my_im Node1.LOCAL.:80 \
               im.default.svc im.default.svc.cluster.local host.docker.internal im.example.com.:8443";
    for host in own.split_whitespace() {
        assert_eq!(broken(&fixture, PRIVATE, READ, &[("host", host)]), None, "{host}");
    }
    let foreign = "evil.example evil.example.:5001 10.0.0.9.evil.example local.evil.example evil.notlocal \
                   im.example.com.evil.example a.im.example.com evil.example.. évil.example";
    for host in foreign.split_whitespace() {
        let found = |line| broken(&fixture, PRIVATE, line, &[("host", host)]);
        assert_eq!([found(READ), found("HEAD /varz/setting")], [Some(Rule::Host); 2], "{host}");
        assert_eq!([found(WRITE), found("GET /route"), found("GET /health")], [None; 3], "{host}");
    }
    assert!(Rule::Host.to_string().contains("external.apiUrl"));
}

#[test]
fn foreign_page_cannot_cause_a_get_without_origin() {
    let fixture = fixture(|_| ());
    let found = |line, headers: Headers<'_>| broken(&fixture, PRIVATE, line, headers);
    let (plugin, browser) = ("GET /plugins/p/act", ("user-agent", "Mozilla/5.0"));
    for site in ["cross-site", "same-site"] {
        let site = ("sec-fetch-site", site);
        assert_eq!([found(READ, &[site]), found(plugin, &[site])], [Some(Rule::Origin); 2]);
        assert_eq!(found(READ, &[site, ("referer", "http://localhost:3000/app")]), None);
        assert_eq!(
            found(READ, &[site, ("referer", "http://a.example/localhost")]),
            Some(Rule::Origin)
        );
        assert_eq!(found("GET /docs/health", &[site]), None);
    }
    assert_eq!(found(plugin, &[browser]), Some(Rule::UnknownPage));
    assert_eq!(found(plugin, &[browser, ("sec-fetch-site", "none")]), None);
    assert_eq!([found(plugin, &[]), found(READ, &[browser])], [None; 2]);
}

proptest! {
    #[test]
    fn address_that_a_proxy_appends_is_always_seen(forged in "[ -~]*", client: IpAddr) {
        for (name, prefix) in [(FORWARDED_FOR, ""), (FORWARDED, "for=")] {
            let value = format!("{forged}, {prefix}{client}").parse().unwrap();
            let headers = HeaderMap::from_iter([(name, value)]);
            prop_assert!(forwarded_clients(&headers).any(|text| parse_ip(text) == Some(client)));
        }
    }

    #[test]
    fn parsers_do_not_panic(text in r#"[\[\]:/@.,;="a0-9 ]*"#) {
        fuzz(text.as_bytes());
    }
}
