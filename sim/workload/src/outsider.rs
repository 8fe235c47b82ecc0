//! A user who is in no group marks groups read or deleted, and lists their conversations.

use std::rc::Rc;

use jindou_history::Membership;
use serde_json::json;

use crate::{Phase, Workload, backend::Backend};

pub const OUTSIDER: &str = "outsider";

const PATHS: [&str; 3] =
    ["/conversations/clearUnread", "/conversations/setUnread", "/conversations/delete"];

pub(crate) async fn run(workload: Rc<Workload>) {
    let (mut backend, groups) = (Backend::new(&workload), &workload.plan.groups);
    for (group, _) in groups {
        let (channel, uid) = (group.id.clone(), OUTSIDER.to_owned());
        let absence = Membership { channel, uid, added: false, sent: 0, answered: Some(0) };
        workload.record(|h| h.memberships.push(absence));
    }
    while workload.phase() == Phase::Running && !groups.is_empty() {
        backend.idle(10).await;
        let route = &mut backend.route;
        let ((group, _), path) = (route.rng.pick(groups), route.rng.pick(&PATHS));
        let body = json!({
            "uid": OUTSIDER, "channel_id": group.id, "channel_type": group.kind, "unread": 1,
        });
        workload.post(route.random_node(), path, &body).await;
        let node = route.random_node();
        backend.conversations(node, OUTSIDER, false).await;
    }
}
