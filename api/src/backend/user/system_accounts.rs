//! System accounts (docs/reference/http-api.md#system-accounts), which bypass sender checks and can always be
//! sent to. The list is cluster-wide: a change is acknowledged once every node has applied it.

use futures::future::join_all;
use jindou_core::{
    model::id::ShardId,
    request::{Reply, Request, Target},
    shard::{METADATA_GROUP, SYSTEM_UID_PREFIX},
};

use crate::{
    backend::ids::without_blanks,
    json::body,
    protocol::response::{ApiError, ApiResult, json_response, ok, write_result},
    request::ApiRequest,
    state::ApiState,
};

body! {
    /// POST /user/systemuids_add, _remove, _add_to_cache and _remove_from_cache.
    UidsBody { uids: Vec<String>, }
}

/// POST /user/systemuids_add and _remove. Both are idempotent.
pub(crate) async fn change(api: &ApiState, req: &ApiRequest, add: bool) -> ApiResult {
    api.settings.pauses.admit_write()?;
    let body: UidsBody = req.parse_body()?;
    api.settings.check_uids("uid", &body.uids)?;
    let uids = without_blanks(&body.uids);
    let reply = api
        .node
        .request(Target::RaftGroup(METADATA_GROUP), Request::ChangeSystemAccounts { add, uids });
    let storage_error =
        if add { "添加系统账号失败！" } else { "移除系统账号失败！" };
    write_result(&reply.await, storage_error)
}

/// POST /user/systemuids_add_to_cache and _remove_from_cache: changes only this node's cache, not
/// the stored list.
pub(crate) async fn change_cache(api: &ApiState, req: &ApiRequest, add: bool) -> ApiResult {
    let body: UidsBody = req.parse_body()?;
    api.settings.check_uids("uid", &body.uids)?;
    let uids = without_blanks(&body.uids);
    let send = |shard| {
        let request = Request::CacheSystemAccounts { add, uids: uids.clone() };
        api.node.request(Target::Shard(ShardId(shard)), request)
    };
    for reply in join_all((0..api.node.shards()).map(send)).await {
        write_result(&reply, "")?;
    }
    Ok(ok())
}

/// GET /user/systemuids: the added accounts, sorted. Returns `[]` where v2 returns `null`, which
/// some clients cannot parse as a list.
pub(crate) async fn list(api: &ApiState) -> ApiResult {
    let request = Request::ReadClusterKeys { prefix: SYSTEM_UID_PREFIX.to_owned() };
    let reply = api.node.request(Target::RaftGroup(METADATA_GROUP), request).await;
    let Reply::ClusterKeys(keys) = reply else {
        return Err(ApiError::from_reply(&reply, "获取系统账号失败！"));
    };
    let uids = keys.iter().filter_map(|(key, _)| key.strip_prefix(SYSTEM_UID_PREFIX));
    Ok(json_response(&uids.collect::<Vec<&str>>()))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use jindou_core::request::Failure;

    use super::*;
    use crate::testing::{Fixture, err, success};

    #[test]
    fn changes_go_to_metadata_group() {
        let fixture = Fixture::succeeding();
        let body = r#"{"uids":["a","","b"]}"#;
        assert_eq!(fixture.post("/user/systemuids_add", body), success());
        let requests = r#"ChangeSystemAccounts { add: true, uids: ["a", "b"] }"#.to_owned();
        assert_eq!(fixture.last_request(), (Target::RaftGroup(METADATA_GROUP), requests));
        assert_eq!(fixture.post("/user/systemuids_remove", body), success());
        let requests = r#"ChangeSystemAccounts { add: false, uids: ["a", "b"] }"#.to_owned();
        assert_eq!(fixture.last_request(), (Target::RaftGroup(METADATA_GROUP), requests));
    }

    #[test]
    fn errors_match_v2() {
        for (path, text) in [
            ("/user/systemuids_add", "添加系统账号失败！"),
            ("/user/systemuids_remove", "移除系统账号失败！"),
        ] {
            let fixture = Fixture::with_responder(|_, _| Reply::Failed(Failure::Storage));
            assert_eq!(fixture.post(path, r#"{"uids":["a"]}"#), err(text));
            assert_eq!(fixture.post(path, "{"), err("unexpected EOF"));
            assert_eq!(fixture.post(path, r#"{"uids":"a"}"#).0, 400);
        }
    }

    #[test]
    fn cache_change_reaches_every_shard() {
        for (path, add) in
            [("/user/systemuids_add_to_cache", true), ("/user/systemuids_remove_from_cache", false)]
        {
            let fixture = Fixture::succeeding();
            assert_eq!(fixture.post(path, r#"{"uids":["a"]}"#), success());
            let requests = format!(r#"CacheSystemAccounts {{ add: {add}, uids: ["a"] }}"#);
            let shards = [0, 1].map(|shard| (Target::Shard(ShardId(shard)), requests.clone()));
            assert_eq!(fixture.requests(), shards);
            assert_eq!(fixture.post(path, "{"), err("unexpected EOF"));
        }
    }

    #[test]
    fn list_strips_key_prefix() {
        let keys = ["system_uid/a", "system_uid/b@c"];
        let keys = keys.map(|key| (key.to_owned(), Bytes::from_static(b"1"))).to_vec();
        let fixture = Fixture::replies([Reply::ClusterKeys(keys), Reply::ClusterKeys(vec![])]);
        assert_eq!(fixture.get("/user/systemuids"), (200, r#"["a","b@c"]"#.to_owned()));
        assert_eq!(fixture.get("/user/systemuids"), (200, "[]".to_owned()));
    }
}
