//! System accounts (docs/http-api.md#system-accounts), which bypass sender checks and can always be
//! sent to. The list is cluster-wide: a change is acknowledged once every node has applied it.

use futures::future::join_all;
use jindou_core::{
    id::ShardId,
    request::{Reply, Request, Target},
    shard::{CLUSTER_SLOT, SYSTEM_UID_PREFIX},
};

use crate::{
    api::{Api, Call},
    ids::without_blanks,
    json::body,
    response::{ApiResult, Refusal, done, ok, value},
};

body! {
    /// POST /user/systemuids_add, _remove, _add_to_cache and _remove_from_cache.
    UidsBody { uids: Vec<String>, }
}

/// POST /user/systemuids_add and _remove. Both are idempotent.
pub(crate) async fn change(api: &Api, call: &Call, add: bool) -> ApiResult {
    let body: UidsBody = call.read()?;
    api.settings.check_uids("uid", &body.uids)?;
    let uids = without_blanks(&body.uids);
    let reply = api.node.ask(Target::Slot(CLUSTER_SLOT), Request::ChangeSystems { add, uids });
    let storage = if add { "添加系统账号失败！" } else { "移除系统账号失败！" };
    done(&reply.await, storage)
}

/// POST /user/systemuids_add_to_cache and _remove_from_cache: changes only this node's cache, not
/// the stored list.
pub(crate) async fn change_cache(api: &Api, call: &Call, add: bool) -> ApiResult {
    let body: UidsBody = call.read()?;
    api.settings.check_uids("uid", &body.uids)?;
    let uids = without_blanks(&body.uids);
    let ask = |shard| {
        let request = Request::CacheSystems { add, uids: uids.clone() };
        api.node.ask(Target::Shard(ShardId(shard)), request)
    };
    for reply in join_all((0..api.node.shards()).map(ask)).await {
        done(&reply, "")?;
    }
    Ok(ok())
}

/// GET /user/systemuids: the added accounts, sorted. Returns `[]` where v2 returns `null`, which
/// some clients cannot parse as a list.
pub(crate) async fn list(api: &Api) -> ApiResult {
    let request = Request::ReadClusterKeys { prefix: SYSTEM_UID_PREFIX.to_owned() };
    let reply = api.node.ask(Target::Slot(CLUSTER_SLOT), request).await;
    let Reply::ClusterKeys(keys) = reply else {
        return Err(Refusal::by(&reply, "获取系统账号失败！"));
    };
    let uids = keys.iter().filter_map(|(key, _)| key.strip_prefix(SYSTEM_UID_PREFIX));
    Ok(value(&uids.collect::<Vec<&str>>()))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use jindou_core::request::Failure;

    use super::*;
    use crate::testing::{Fixture, err, fine};

    #[test]
    fn a_change_goes_to_the_clusters_own_state() {
        let fixture = Fixture::agreeable();
        let body = r#"{"uids":["a","","b"]}"#;
        assert_eq!(fixture.post("/user/systemuids_add", body), fine());
        let asked = r#"ChangeSystems { add: true, uids: ["a", "b"] }"#.to_owned();
        assert_eq!(fixture.last_asked(), (Target::Slot(CLUSTER_SLOT), asked));
        assert_eq!(fixture.post("/user/systemuids_remove", body), fine());
        let asked = r#"ChangeSystems { add: false, uids: ["a", "b"] }"#.to_owned();
        assert_eq!(fixture.last_asked(), (Target::Slot(CLUSTER_SLOT), asked));
    }

    #[test]
    fn failures_have_the_recorded_texts() {
        for (path, text) in [
            ("/user/systemuids_add", "添加系统账号失败！"),
            ("/user/systemuids_remove", "移除系统账号失败！"),
        ] {
            let fixture = Fixture::answers(|_, _| Reply::Failed(Failure::Storage));
            assert_eq!(fixture.post(path, r#"{"uids":["a"]}"#), err(text));
            assert_eq!(fixture.post(path, "{"), err("unexpected EOF"));
            assert_eq!(fixture.post(path, r#"{"uids":"a"}"#).0, 400);
        }
    }

    #[test]
    fn every_shard_of_the_node_hears_of_its_cache() {
        for (path, add) in
            [("/user/systemuids_add_to_cache", true), ("/user/systemuids_remove_from_cache", false)]
        {
            let fixture = Fixture::agreeable();
            assert_eq!(fixture.post(path, r#"{"uids":["a"]}"#), fine());
            let asked = format!(r#"CacheSystems {{ add: {add}, uids: ["a"] }}"#);
            let shards = [0, 1].map(|shard| (Target::Shard(ShardId(shard)), asked.clone()));
            assert_eq!(fixture.asked(), shards);
            assert_eq!(fixture.post(path, "{"), err("unexpected EOF"));
        }
    }

    #[test]
    fn the_list_is_without_the_prefix() {
        let keys = ["system_uid/a", "system_uid/b@c"];
        let keys = keys.map(|key| (key.to_owned(), Bytes::from_static(b"1"))).to_vec();
        let fixture = Fixture::replies([Reply::ClusterKeys(keys), Reply::ClusterKeys(vec![])]);
        assert_eq!(fixture.get("/user/systemuids"), (200, r#"["a","b@c"]"#.to_owned()));
        assert_eq!(fixture.get("/user/systemuids"), (200, "[]".to_owned()));
    }
}
