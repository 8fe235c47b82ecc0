//! Authentication of each request.

use jindou_testkit::{api::Api, eventually};
use serde_json::{Value, json};

use super::{Chat, FORBIDDEN, Failure, TOKEN_PREFIX, UNAUTHENTICATED, WEB, assert_fails, with};
use crate::security::jwt::{Signer, claims};

/// A route that needs only credentials.
const PATH: &str = "/conversation/sync";

#[track_caller]
fn assert_rejected(api: &Api, failure: Failure) {
    let head = String::from_utf8(api.encode("POST", PATH, b"")).unwrap();
    assert_fails(&api.try_post(PATH, &json!({})).unwrap(), failure, &head);
}

#[track_caller]
fn assert_accepted(api: &Api) {
    api.post(PATH, &json!({}));
}

pub fn invalid_headers(chat: &Chat<'_>) {
    let (node, uid, token) = (chat.node, chat.uid("ann"), chat.token("ann"));
    let headers = [
        ("Authorization", format!("Bearer {token}")),
        ("X-WK-Uid", uid.clone()),
        ("X-WK-Device-Flag", "1".into()),
    ];
    for (omitted, _) in &headers {
        let others = headers.iter().filter(|(name, _)| name != omitted);
        let api = Api::new(node.client_api());
        let api = others.fold(api, |api, (name, value)| api.with_header(name, value));
        assert_rejected(&api, UNAUTHENTICATED);
    }
    // Flag 0 is not listed, and flag 2 has no token.
    node.api().token(&uid, &token, 0, 0);
    for (uid, token, flag) in [
        (uid.as_str(), token.as_str(), 0),
        (&uid, &token, 2),
        (&uid, &chat.token("bob"), WEB),
        (&uid, "", WEB),
        ("unknown", &token, WEB),
        ("guest____visitors", &token, WEB),
        ("____system", &token, WEB),
        ("____manager", &token, WEB),
        ("%ff", &token, WEB),
    ] {
        assert_rejected(&node.user_api(uid, token, flag), UNAUTHENTICATED);
    }
    assert_accepted(&chat.api("ann"));
    node.api().token("张 三", &token, 2, 0);
    assert_accepted(&node.user_api("%E5%BC%A0%20%E4%B8%89", &token, 2));
}

pub fn revocation(chat: &Chat<'_>) {
    let (backend, uid) = (chat.node.api(), chat.uid("ann"));
    let replacement = format!("{TOKEN_PREFIX}replacement");
    let (old, new) = (chat.api("ann"), chat.node.user_api(&uid, &replacement, WEB));
    assert_accepted(&old);
    backend.token(&uid, &replacement, WEB, 0);
    assert_rejected(&old, UNAUTHENTICATED);
    assert_accepted(&new);
    chat.manage("ban", "ann");
    assert_rejected(&new, FORBIDDEN);
    chat.manage("unban", "ann");
    assert_accepted(&new);
    backend.post("/user/device_quit", &json!({"uid": uid, "device_flag": WEB}));
    assert_rejected(&new, UNAUTHENTICATED);

    assert_accepted(&chat.api("bob"));
    backend.post("/user/erase", &json!({"uid": chat.uid("bob")}));
    assert_rejected(&chat.api("bob"), UNAUTHENTICATED);
}

pub fn jwt(chat: &Chat<'_>, signer: &Signer) {
    let uid = chat.uid("bob");
    let api = |signer: &Signer, fields: Value| {
        let valid = with(claims(&uid, 3_600), json!({"device_flag": WEB}));
        chat.node.user_api(&uid, &signer.sign(&with(valid, fields)), WEB)
    };
    let valid = api(signer, json!({}));
    assert_eq!(valid.history("", &chat.channel).len(), 3);
    assert_rejected(
        &chat.node.user_api(&uid, &signer.sign(&claims(&uid, 3_600)), WEB),
        UNAUTHENTICATED,
    );
    for fields in [json!({"device_flag": 2}), json!({"sub": chat.uid("ann")}), json!({"exp": 1})] {
        assert_rejected(&api(signer, fields), UNAUTHENTICATED);
    }
    assert_rejected(&api(&Signer::secret("key"), json!({})), UNAUTHENTICATED);
    chat.manage("ban", "bob");
    assert_rejected(&valid, FORBIDDEN);
    chat.manage("unban", "bob");

    let backend = chat.node.api();
    backend.post("/user/erase", &json!({"uid": uid}));
    assert_rejected(&valid, UNAUTHENTICATED);
    let status = format!("/user/erase?uid={uid}");
    eventually("the erasure", || (backend.get(&status)["state"] == "done").then_some(()));
    assert_rejected(&valid, UNAUTHENTICATED);
}
