//! Route matching tests.
#![expect(clippy::panic, reason = "tests")]

use http::Method;

use super::super::{Behind, Found, Params, Ports, Routes, Verb, data, row::Switch, rows};
use crate::{query::decode_for_routes, routes::Handler};

fn is_nothing(found: &Found) -> bool {
    matches!(found, Found::Nothing)
}

#[test]
fn every_row_is_found_on_its_ports_and_with_its_switch() {
    let (on, off) = (Routes::new(true, true), Routes::new(false, false));
    for row in rows() {
        let target = row.target();
        let path = target.split('?').next().unwrap_or_default();
        assert!(!path.contains('{'), "{path}: a name has no example");
        let methods = match row.verb {
            Verb::Get => vec![Method::GET, Method::HEAD],
            Verb::Post => vec![Method::POST],
            Verb::Any => vec![Method::GET, Method::POST, Method::PUT, Method::DELETE],
        };
        for method in methods {
            for (port, found) in [
                (Ports::Api, on.find(&method, path)),
                (Ports::Manager, on.find_manager(&method, path)),
            ] {
                let is_it = matches!(found, Found::Row(found, _) if found.path == row.path);
                assert_eq!(is_it, row.is_on(port), "{method} {path} on {port:?}: {found:?}");
                assert_eq!(is_nothing(&found), !row.is_on(port), "{method} {path} on {port:?}");
            }
            let is_off = is_nothing(&off.find(&method, path));
            assert_eq!(is_off, row.switch != Switch::Always || !row.is_on(Ports::Api), "{path}");
        }
    }
}

#[test]
fn a_slash_too_many_or_too_few_leads_elsewhere() {
    let routes = Routes::new(false, false);
    let to = |method: Method, path| match routes.find(&method, path) {
        Found::Elsewhere(place) => place,
        Found::Row(row, _) => panic!("{row:?}"),
        Found::Nothing => "nothing".to_owned(),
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
fn a_channel_id_may_hold_anything_and_head_asks_as_get() {
    let routes = Routes::new(false, false);
    let path = decode_for_routes("/cluster/channels/a%2Fb%25%E7%BE%A4/2/subscribers");
    for method in [Method::GET, Method::HEAD] {
        let found = routes.find(&method, path.as_deref().unwrap_or_default());
        let Found::Row(row, params) = found else { panic!("{found:?}") };
        assert!(matches!(row.behind, Behind::Handler(Handler::Data(data::Route::Subscribers))));
        assert_eq!((params.text("id"), params.text("type")), ("a/b%群", "2"));
        assert_eq!(Params::default().text("id"), "");
    }
}

#[test]
fn other_methods_cases_and_ports_are_nothing() {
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
        assert!(is_nothing(&routes.find(&method, path)), "{path}");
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
        assert!(is_nothing(&routes.find_manager(&method, path)), "{path}");
    }
}
