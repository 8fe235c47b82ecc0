//! Collects the rejected sends that the shards of all nodes remember.

use std::cmp::Reverse;

use futures::future::join_all;
use jindou_core::{
    model::{
        id::NodeId,
        rejection::{RejectedSend, RejectedSends, RejectionFilter},
    },
    protocol::reason_code::Code,
    request::{Failure, Reply, Request},
};

use super::{
    sentences as s,
    statement::{Answer, Outcome, Value, say},
};
use crate::{
    backend::change::error::from_reply, cluster::view, protocol::response::ApiError,
    state::ApiState,
};

const CAUSES: &[(Code, &str)] = &[
    (Code::SubscriberNotExist, s::NOT_A_MEMBER),
    (Code::ChannelNotExist, s::NOT_A_MEMBER),
    (Code::InBlacklist, s::ON_DENY_LIST),
    (Code::NotInWhitelist, s::NOT_ON_ALLOW_LIST),
    (Code::PayloadDecodeError, s::UNDECODABLE),
    (Code::NotAllowSend, s::NOT_ALLOWED),
    (Code::ChannelIDError, s::INVALID_CHANNEL),
    (Code::NotSupportChannelType, s::INVALID_CHANNEL),
    (Code::Ban, s::CHANNEL_BANNED),
    (Code::Disband, s::DISBANDED),
    (Code::SendBan, s::SEND_BAN),
    (Code::RateLimit, s::OVERLOADED),
    (Code::DiskFull, s::DISK_FULL),
    (Code::WritesPaused, s::WRITES_PAUSED),
];

#[derive(Default)]
pub(super) struct Rejections {
    /// Newest first, with the node that received each.
    pub(super) sends: Vec<(NodeId, RejectedSend)>,
    /// Among the nodes that have responded, in Unix ms.
    pub(super) complete_since_ms: i64,
    pub(super) errors: Vec<String>,
}

async fn of_node(
    api: &ApiState,
    node: NodeId,
    filter: &RejectionFilter,
) -> Result<Vec<RejectedSends>, ApiError> {
    let request = || Request::Rejections(Box::new(filter.clone()));
    let replies =
        api.request_shards(node, request).await?.ok_or(ApiError::Static("node not found"))?;
    let of_shard = |reply: Reply| {
        // Until an upgrade has finished, no record can be read.
        if reply == Reply::Failed(Failure::Unsupported) {
            return Ok(RejectedSends {
                sends: Vec::new(),
                complete_since_ms: api.node.now().unix_ms,
            });
        }
        let Reply::Rejections(found) = reply else { return Err(from_reply(&reply)) };
        Ok(*found)
    };
    replies.into_iter().map(of_shard).collect()
}

pub(super) async fn find(api: &ApiState, filter: &RejectionFilter) -> Rejections {
    let mut all = Rejections::default();
    let nodes = match view(api).await {
        Ok(view) => Vec::from_iter(view.nodes.iter().map(|node| node.id)),
        Err(error) => {
            return Rejections { errors: vec![format!("rejected sends: {error}")], ..all };
        }
    };
    let replies = join_all(nodes.iter().map(|node| of_node(api, *node, filter))).await;
    for (node, reply) in nodes.into_iter().zip(replies) {
        match reply {
            Ok(shards) => {
                for RejectedSends { sends, complete_since_ms } in shards {
                    all.sends.extend(sends.into_iter().map(|send| (node, send)));
                    all.complete_since_ms = all.complete_since_ms.max(complete_since_ms);
                }
            }
            Err(error) => all.errors.push(format!("rejected sends of node {}: {error}", node.0)),
        }
    }
    all.sends.sort_by_key(|(_, send)| Reverse(send.time_ms));
    all
}

pub(super) fn explain(node: NodeId, send: &RejectedSend) -> Answer {
    let rejected =
        |cause: &str| Answer::new(Outcome::Rejected, say(s::REJECTED, [Value::term(cause)]));
    let answer = if send.is_from_hook {
        rejected(s::BY_HOOK)
    } else if send.reason == u8::from(Code::SystemError) {
        Answer::new(Outcome::Unknown, say(s::FAILED, []))
    } else {
        let known = CAUSES.iter().find(|(code, _)| u8::from(*code) == send.reason);
        rejected(known.map_or(s::OTHER_REASON, |(_, cause)| cause))
    };
    answer
        .with([say(
            s::REJECTED_AT,
            [Value::Time(send.time_ms), Value::text(node.0), Value::text(send.reason)],
        )])
        .with(send.channel.is_none().then(|| say(s::DESTINATION_UNKNOWN, [])))
}
