#![expect(clippy::unwrap_used, reason = "tests")]

use http::{HeaderMap, header::AUTHORIZATION};

use super::*;
use crate::{
    auth::{Permission, testing::admin_token},
    testing::{Fixture, err, status_and_body, succeed, success},
};

const BODY: &str = r#"{"session":"0123456789abcdef0123456789abcdef","destination":"/b","request":"page","id":"b1"}"#;
const PATHS: [&str; 3] = ["/backup/begin", "/backup/read", "/backup/end"];

fn login() -> HeaderMap {
    HeaderMap::from_iter([(AUTHORIZATION, HeaderValue::try_from(admin_token()).unwrap())])
}

#[test]
fn reads_require_an_audited_session_of_the_same_caller() {
    let (fixture, unknown) = (Fixture::succeeding(), err(UNKNOWN_BACKUP_SESSION));
    assert_eq!(fixture.post("/manager/plan/backup/begin", BODY).0, 404);
    assert_eq!(fixture.post("/backup/begin", r#"{"session":"short"}"#).0, 400);
    assert_eq!(fixture.post("/backup/read", BODY), unknown);
    assert_eq!(fixture.post("/backup/begin", BODY), success());
    assert_eq!(fixture.post("/backup/read", BODY), (200, "page".to_owned()));
    assert_eq!(fixture.post("/backup/read", &BODY.replace('0', "1")), unknown);
    assert_eq!(status_and_body(&fixture.call_with("POST", "/backup/read", BODY, login())), unknown);
    assert_eq!(fixture.post("/backup/end", BODY), success());
    assert_eq!(fixture.post("/backup/read", BODY), unknown);
    let (_, audit) = fixture.get_manager("/cluster/audit?source=operator");
    assert!(audit.contains(r#""act":"backup_begin","target":"/b""#), "{audit}");
    assert!(audit.contains(r#""detail":"backup b1""#) && !audit.contains("abcdef"), "{audit}");
}

#[test]
fn open_api_port_serves_only_local_operators() {
    let fixture = Fixture::succeeding();
    assert_eq!(fixture.post("/backup/begin", BODY), success());
    assert_eq!(PATHS.map(|path| fixture.call_from_remote("POST", path, BODY).status), [403; 3]);
}

#[test]
fn users_need_the_backup_permission_on_both_ports() {
    for (resource, actions, status) in [("*", "r", 403), ("import", "w", 403), (BACKUP, "w", 200)] {
        let fixture = Fixture::configured(succeed, |_, settings| {
            let permission = Permission { resource: resource.into(), actions: actions.into() };
            settings.login.users.last_mut().unwrap().permissions = vec![permission];
        });
        for call in [Fixture::call_with, Fixture::call_manager_with] {
            let statuses = PATHS.map(|path| call(&fixture, "POST", path, BODY, login()).status);
            assert_eq!(statuses, [status; 3], "{resource}:{actions}");
        }
    }
}
