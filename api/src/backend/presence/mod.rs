//! Who is in a chat, online or typing (docs/develop/groups-and-presence.md).

mod last_seen;
mod members;
pub(crate) mod routes;
mod typing;

use futures::future::try_join_all;
use jindou_core::{
    model::id::Name,
    request::{Reply, Request, Target},
    util::map::Set,
};

use crate::{backend::change::error::from_reply, protocol::response::ApiError, state::Messaging};

/// Sends one request to the leader of each Raft group that has some of the users.
async fn ask_leaders(
    api: &Messaging,
    mut uids: Vec<Name>,
    request: impl Fn(Vec<Name>) -> Request,
) -> Result<Vec<(Vec<Name>, Reply)>, ApiError> {
    let group_of = |uid: &Name| api.node.raft_group_of(uid);
    uids.sort_by_cached_key(group_of);
    let ask = async |uids: &[Name]| {
        let target = Target::Id(uids.first().cloned().unwrap_or_default());
        let reply = api.node.request(target, request(uids.to_vec())).await;
        if let Reply::Failed(_) = reply {
            Err(from_reply(&reply))
        } else {
            Ok((uids.to_vec(), reply))
        }
    };
    try_join_all(uids.chunk_by(|a, b| group_of(a) == group_of(b)).map(ask)).await
}

/// Those of the users who have a session.
pub(crate) async fn online_among(api: &Messaging, uids: Vec<Name>) -> Result<Set<Name>, ApiError> {
    let mut online = Set::default();
    for (_, reply) in ask_leaders(api, uids, |uids| Request::Online { uids }).await? {
        let Reply::Online(items) = reply else { return Err(from_reply(&reply)) };
        online.extend(items.into_iter().map(|item| item.uid));
    }
    Ok(online)
}
