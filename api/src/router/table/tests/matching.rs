//! Route matching tests.
#![expect(clippy::panic, reason = "tests")]

use http::Method;

use super::super::all_routes;
use crate::{
    protocol::query::decode_for_routes,
    request::Params,
    route_spec::{Ports, Switch, Verb},
    router::matcher::{RouteMatch, Routes},
};

fn is_not_found(found: &RouteMatch) -> bool {
    matches!(found, RouteMatch::NotFound)
}

#[test]
fn routes_match_on_their_ports_when_enabled() {
    let (on, off) = (Routes::new(true, true), Routes::new(false, false));
    for route in all_routes() {
        let target = route.target();
        let path = target.split('?').next().unwrap_or_default();
        assert!(!path.contains('{'), "{path}: a name has no example");
        let methods = match route.verb {
            Verb::Get => vec![Method::GET, Method::HEAD],
            Verb::Post => vec![Method::POST],
            Verb::Any => vec![Method::GET, Method::POST, Method::PUT, Method::DELETE],
        };
        for method in methods {
            for (port, found) in [
                (Ports::Api, on.find(&method, path)),
                (Ports::Manager, on.find_manager(&method, path)),
            ] {
                let is_it =
                    matches!(found, RouteMatch::Route(found, _) if found.path == route.path);
                assert_eq!(is_it, route.is_on(port), "{method} {path} on {port:?}: {found:?}");
                assert_eq!(is_not_found(&found), !route.is_on(port), "{method} {path} on {port:?}");
            }
            let is_off = is_not_found(&off.find(&method, path));
            assert_eq!(
                is_off,
                route.switch != Switch::Always || !route.is_on(Ports::Api),
                "{path}"
            );
        }
    }
}

#[test]
fn trailing_slash_mismatch_redirects() {
    let routes = Routes::new(false, false);
    let to = |method: Method, path| match routes.find(&method, path) {
        RouteMatch::Redirect(place) => place,
        RouteMatch::Route(route, _) => panic!("{route:?}"),
        RouteMatch::NotFound => "nothing".to_owned(),
    };
    assert_eq!(to(Method::GET, "/health/"), "/health");
    assert_eq!(to(Method::POST, "/user/token/"), "/user/token");
    assert_eq!(to(Method::GET, "/user/token/"), "nothing");
    assert_eq!(to(Method::GET, "/"), "nothing");
    assert_eq!(to(Method::GET, "//health"), "nothing");
    assert_eq!(
        to(Method::GET, "/cluster/nodes/a b\r\n/channels/"),
        "/cluster/nodes/a%20b%0D%0A/channels"
    );
}

#[test]
fn path_parameters_are_decoded_for_get_and_head() {
    let routes = Routes::new(false, false);
    let path = decode_for_routes("/cluster/channels/a%2Fb%25%E7%BE%A4/2/subscribers");
    for method in [Method::GET, Method::HEAD] {
        let found = routes.find(&method, path.as_deref().unwrap_or_default());
        let RouteMatch::Route(route, params) = found else { panic!("{found:?}") };
        assert_eq!(route.path, "/cluster/channels/{id}/{type}/subscribers");
        assert_eq!((params.text("id"), params.text("type")), ("a/b%群", "2"));
        assert_eq!(Params::default().text("id"), "");
    }
}

#[test]
fn wrong_method_case_or_port_is_not_found() {
    let routes = Routes::new(false, false);
    for (method, path) in [
        (Method::PUT, "/channel"),
        (Method::DELETE, "/channel"),
        (Method::GET, "/message/send"),
        (Method::POST, "/MESSAGE/send"),
        (Method::POST, "/message//send"),
        (Method::POST, "/message/send/x"),
        (Method::GET, "/message/send\0"),
        (Method::GET, "/../../secret"),
        (Method::GET, "/metrics"),
        (Method::POST, "/channel/max_message_seq"),
    ] {
        assert!(is_not_found(&routes.find(&method, path)), "{path}");
    }
    for (method, path) in [
        (Method::POST, "/message/send"),
        (Method::POST, "/user/token"),
        (Method::GET, "/health"),
        (Method::GET, "/docs"),
        (Method::GET, "/nope"),
        (Method::GET, "/"),
        (Method::GET, "/manager/login"),
        (Method::POST, "/metrics"),
    ] {
        assert!(is_not_found(&routes.find_manager(&method, path)), "{path}");
    }
}
