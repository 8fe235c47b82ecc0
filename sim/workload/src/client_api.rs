//! A user reads and changes messages through every node's client API, while a backend removes them
//! from a group and adds them again.

use std::rc::Rc;

use futures::future::{join, join_all};
use jindou_history::{ClientCall, Membership};
use serde_json::json;

use crate::{Channel, Login, Phase, Workload, backend::Backend};

const UID: &str = "app";
const TOKEN: &str = "token-of-app";
const DEVICE_FLAG: u8 = 1;
/// The SENDACK code for a sender who is not a member.
const NOT_A_MEMBER: u8 = 3;
const SETTINGS: &str = "/conversations/settings";
const PATHS: [&str; 9] = [
    "/channel/members",
    "/channel/typing",
    SETTINGS,
    "/channel/messagesync",
    "/message/extra/sync",
    "/conversations/clearUnread",
    "/message/readed",
    "/reactions",
    "/message/revoke",
];

pub(crate) async fn run(workload: Rc<Workload>) {
    let mut backend = Backend::new(&workload);
    let body = json!({"uid": UID, "token": TOKEN, "device_flag": DEVICE_FLAG});
    backend.post_with_retry("/user/token", &body, Phase::Running).await;
    let (mut group_number, mut round) = (0, 0);
    while workload.phase() == Phase::Running {
        round += 1;
        let group = Channel::group(&format!("private{group_number}"));
        // A failed request may still be applied, after which the membership is never certain.
        if play_round(&mut backend, &group, round).await.is_none() {
            group_number += 1;
        }
        backend.idle(3).await;
    }
}

/// Adds and removes the user, with calls before, during and after the removal. `None` if a request
/// of the backend failed.
async fn play_round(backend: &mut Backend, group: &Channel, round: u64) -> Option<()> {
    let workload = backend.workload.clone();
    change_membership(&workload, backend.route.random_node(), group, true).await?;
    let message = Workload::message(UID, group, &format!("{UID}-{round}"), b"hello");
    let sent = workload.post(backend.route.random_node(), "/message/send", &message).await?;
    let target = (group, sent["data"]["message_id"].as_i64().expect("a message ID"));
    call_all_nodes(backend, target).await;
    let is_settled = check_settings(backend, group, round).await;

    let nodes = [backend.route.random_node(), backend.route.random_node()];
    let remove = async {
        let first = change_membership(&workload, nodes[0], group, false).await;
        if first.is_none() {
            change_membership(&workload, nodes[1], group, false).await;
        }
        first
    };
    let (first, ()) = join(remove, call_all_nodes(backend, target)).await;
    call_all_nodes(backend, target).await;
    backend.idle(3).await;
    call_all_nodes(backend, target).await;
    first.and(is_settled)
}

/// An acknowledged setting, and the member count, are in the next sync on any node (G7). `None` if
/// the write failed, and so may overwrite a later one.
async fn check_settings(backend: &mut Backend, group: &Channel, round: u64) -> Option<()> {
    let Backend { workload, route } = backend;
    let data = format!("draft {round}");
    let body =
        json!({"uid": UID, "channel_id": group.id, "channel_type": group.kind, "data": data});
    workload.post(route.random_node(), SETTINGS, &body).await?;
    let chats = [json!({"channel_id": group.id, "channel_type": group.kind})];
    let body = json!({"uid": UID, "named_only": true, "chats": chats});
    if let Some(response) = workload.post(route.random_node(), "/sync", &body).await
        && let chat = &response["chats"][0]
        && chat["state"] != "unavailable"
    {
        assert!(chat["data"] == data && chat["member_count"] == 1, "round {round}: {chat}");
    }
    Some(())
}

async fn change_membership(
    workload: &Workload,
    node: u16,
    group: &Channel,
    added: bool,
) -> Option<()> {
    let path = if added { "/channel/subscriber_add" } else { "/channel/subscriber_remove" };
    let body = json!({"channel_id": group.id, "channel_type": group.kind, "subscribers": [UID]});
    let sent = workload.now();
    let answered = workload.post(node, path, &body).await.map(|_| workload.now());
    let (channel, uid) = (group.id.clone(), UID.to_owned());
    workload
        .record(|h| h.access.memberships.push(Membership { channel, uid, added, sent, answered }));
    answered.map(drop)
}

async fn call_all_nodes(backend: &mut Backend, target: (&Channel, i64)) {
    let Backend { workload, route } = backend;
    let nodes = workload.env.nodes().into_iter();
    let calls: Vec<(u16, &str)> = nodes.map(|node| (node, *route.rng.pick(&PATHS))).collect();
    let calls = join_all(calls.into_iter().map(|(node, path)| call(workload, node, path, target)));
    join(calls, read_through_backend(workload, route.random_node(), target.0)).await;
}

/// A backend's read that names the user obeys the same rule.
async fn read_through_backend(workload: &Workload, node: u16, group: &Channel) {
    const PATH: &str = "/channel/messagesync";

    let body =
        json!({"login_uid": UID, "channel_id": group.id, "channel_type": group.kind, "limit": 10});
    let (start, timeout) = (workload.now(), workload.plan.tuning.request_timeout);
    let is_allowed = match workload.exchange(node, PATH, Some(&body), timeout).await {
        Some((200, _)) => true,
        Some((403, _)) => false,
        _ => return,
    };
    let (channel, uid, path) = (group.id.clone(), UID.to_owned(), format!("backend {PATH}"));
    let call = ClientCall { channel, uid, path, node, start, end: workload.now(), is_allowed };
    workload.trace(|| format!("{call:?}"));
    workload.record(|h| h.access.calls.push(call));
}

async fn call(workload: &Workload, node: u16, path: &str, (group, id): (&Channel, i64)) {
    let body = json!({
        "channel_id": group.id, "channel_type": group.kind, "limit": 10, "message_id": id,
        "message_ids": [id], "emoji": "+", "pinned": true,
    });
    let timeout = workload.plan.tuning.request_timeout;
    let login = Login { uid: UID, device: UID, flag: DEVICE_FLAG, token: TOKEN, timeout };
    let start = workload.now();
    let Ok((status, response)) = workload.env.client_request(node, &login, path, &body).await
    else {
        return;
    };
    let is_allowed = match (status, response["code"].as_str()) {
        // A recalled message takes no reaction.
        (200, _) | (_, Some("message_not_found")) => true,
        (_, Some("forbidden")) => false,
        // The removal took effect between a reaction's read check and its send check.
        (_, Some("send_rejected")) if response["reason"] == NOT_A_MEMBER => false,
        (_, Some("unavailable")) => return,
        _ => panic!("{path} rejected {body}: {status} {response}"),
    };
    let (channel, uid, path) = (group.id.clone(), UID.to_owned(), path.to_owned());
    let call = ClientCall { channel, uid, path, node, start, end: workload.now(), is_allowed };
    workload.trace(|| format!("{call:?}"));
    workload.record(|h| h.access.calls.push(call));
}
