//! Cluster-wide search of members, channels, users, devices, conversations and messages
//! (docs/reference/manager-api.md#data-search).
//!
//! Any node can serve a search. It scans pages from each Raft group's leader (see
//! [`jindou_core::model::scan`]) and keeps the top rows, so memory use depends on the page size, not on
//! the data size. `node_id` is ignored unless a route documents it.

pub(crate) mod channel_names;
pub(crate) mod channels;
pub(crate) mod conversations;
mod format;
pub(crate) mod members;
pub(crate) mod messages;
mod pagination;
pub(crate) mod replicas;
pub(crate) mod routes;
pub(crate) mod users;

#[cfg(test)]
mod tests;

use jindou_core::{
    model::{
        id::ChannelId,
        scan::{Scan, ScanPage},
    },
    request::{Reply, Request, Target},
};

use crate::{
    cluster::view,
    protocol::{query::unsigned, response::ApiError},
    request::ApiRequest,
    state::ApiState,
};

pub(crate) use self::replicas::StatusBody;

/// Scans one page from a Raft group's leader.
async fn scan(api: &ApiState, scan: Scan) -> Result<ScanPage, ApiError> {
    let target = Target::RaftGroup(scan.raft_group);
    let (reply, _) = api.node.request(target, Request::Scan(Box::new(scan))).await.unpack();
    let Reply::Scanned(page) = reply else { return Err(ApiError::from_reply(&reply, "")) };
    Ok(*page)
}

/// The channel in the path, with its ID unchanged. The type saturates at 255.
fn channel_from_path(api: &ApiState, req: &ApiRequest) -> Result<ChannelId, ApiError> {
    let id = req.params.text("id");
    let kind = u8::try_from(unsigned(req.params.text("type"))).unwrap_or(u8::MAX);
    // A person channel is named by a uid or by its stored ID, which contains two.
    api.settings.check_channel(id, if id.contains('@') { 0 } else { kind })?;
    Ok(ChannelId::new(id, kind))
}
