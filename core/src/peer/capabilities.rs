//! Capability negotiation between nodes of different releases.
//!
//! Variants are only ever appended to [`Envelope`]. When a node comes up, each shard advertises its
//! capability level to that node's shards in a greeting. A peer is never sent an envelope above its
//! level.

use crate::{
    entry::ConversationAction,
    model::stream::StreamError,
    peer::envelope::{
        BatchContent, Envelope, RemoteLookup, SendOutcome, ShardRequest, ShardResponse,
    },
    request::{Failure, Reply},
};

/// This release's capability level; the first release has 0. 1: [`Envelope::Missed`]; 2:
/// [`Envelope::Undelivered`]; 3: [`ShardRequest::JwtLogin`], [`Envelope::SendRewritten`]; 4: flow
/// control; 5: atomic updates and import updates; 6: send permits; 7: message changes; 8: rooms.
pub const CAPABILITY_LEVEL: u64 = 8;
/// The level of rooms, which are used from entry format 8.
pub(crate) const ROOMS: u64 = 8;
/// The level of `Request::Change` and `Request::Query`, which are used from entry format 7.
pub(crate) const CHANGES: u64 = 7;
/// The level of [`ShardResponse::Permit`] and its revocation, which are used from entry format 6.
pub(crate) const PERMITS: u64 = 6;
/// The level of `Request::SetFlag` and `Request::SwapClusterKeys`.
pub(crate) const ATOMIC_UPDATES: u64 = 5;
/// The level of `Request::ImportUpdate` and `Request::DeviceDigests`.
pub(crate) const IMPORT_UPDATES: u64 = 5;
/// The level of [`Envelope::Credit`], cached member sets and bulk pushes.
pub(crate) const FLOW_CONTROL: u64 = 4;
/// The level of [`Envelope::SendRewritten`].
pub(crate) const HOOK_REWRITES: u64 = 3;
/// The level of envelopes that never leave their node.
pub(crate) const NODE_LOCAL: u64 = u64::MAX;
/// The response ID of a greeting, which matches no pending request.
const GREETING: u64 = u64::MAX;

/// Advertises this release's capability level. The first release ignores it as a stale response.
pub fn greeting() -> Envelope {
    Envelope::Response {
        id: GREETING,
        response: Box::new(ShardResponse::Reply(Reply::LastSeq(CAPABILITY_LEVEL))),
    }
}

/// The capability level in a greeting, or `None` for any other envelope.
pub fn advertised_level(envelope: &Envelope) -> Option<u64> {
    if let Envelope::Response { id: GREETING, response } = envelope
        && let ShardResponse::Reply(Reply::LastSeq(level)) = **response
    {
        return Some(level);
    }
    None
}

/// The level ([`CAPABILITY_LEVEL`]) that a node needs to decode this envelope. This match and those
/// below are exhaustive so that a new variant cannot default to 0.
pub fn required_level(envelope: &Envelope) -> u64 {
    match envelope {
        Envelope::Send { .. }
        | Envelope::SessionClosed { .. }
        | Envelope::Delivered { .. }
        | Envelope::NotOwner { .. }
        | Envelope::OutboxAck { .. }
        | Envelope::Leader { .. }
        | Envelope::Resumed { .. }
        | Envelope::Announce { .. } => 0,
        Envelope::Missed { .. } => 1,
        Envelope::Undelivered { .. } => 2,
        Envelope::SendRewritten { .. } => HOOK_REWRITES,
        Envelope::Credit { .. }
        | Envelope::Stalled { .. }
        | Envelope::UndeliveredOmitted { .. } => FLOW_CONTROL,
        Envelope::RoomWatch(_) => ROOMS,
        Envelope::RateUsage(_) => NODE_LOCAL,
        Envelope::Sent { outcome, .. } => match outcome {
            SendOutcome::Done { .. } | SendOutcome::Retry => 0,
        },
        Envelope::Request { request, .. } => request_level(request),
        Envelope::Response { response, .. } => response_level(response),
        Envelope::DeliveryBatch { content, .. } => content_level(content),
        Envelope::Outbox { changes, .. } => {
            changes.iter().map(|change| action_level(change.action)).max().unwrap_or(0)
        }
    }
}

/// The level that all nodes support once the cluster writes this entry format, even before their
/// greetings arrive.
pub(crate) fn level_implied_by(format: u8) -> u64 {
    if format >= 3 { 2 } else { 0 }
}

/// The level that a node needs to decode this request.
pub(crate) fn request_level(request: &ShardRequest) -> u64 {
    match request {
        ShardRequest::Login(_) | ShardRequest::Offline { .. } | ShardRequest::Recipients { .. } => {
            0
        }
        ShardRequest::JwtLogin(_) => 3,
        ShardRequest::Online { .. } => FLOW_CONTROL,
        ShardRequest::Lookup(lookup) => match lookup {
            RemoteLookup::Person { .. }
            | RemoteLookup::Member { .. }
            | RemoteLookup::Commands { .. } => 0,
        },
        ShardRequest::Api(request) => request.level(),
    }
}

fn response_level(response: &ShardResponse) -> u64 {
    match response {
        ShardResponse::LoginAccepted { .. }
        | ShardResponse::Code(_)
        | ShardResponse::NotLeader
        | ShardResponse::CreateSenderCursor
        | ShardResponse::Uids(_) => 0,
        ShardResponse::Permit { .. } => PERMITS,
        ShardResponse::Reply(reply) => reply_level(reply),
    }
}

fn reply_level(reply: &Reply) -> u64 {
    match reply {
        Reply::Done
        | Reply::Rejected(_)
        | Reply::Sent { .. }
        | Reply::LastSeq(_)
        | Reply::Messages(_)
        | Reply::Summaries(_)
        | Reply::CachedSummaries(_)
        | Reply::Leaders(_)
        | Reply::List(_)
        | Reply::Info(_)
        | Reply::Online(_)
        | Reply::Conversations(_)
        | Reply::Connections(_)
        | Reply::Metrics(_)
        | Reply::ClusterKeys(_)
        | Reply::Found(_)
        | Reply::Event(_)
        | Reply::StreamClaim(_)
        | Reply::Streams(_)
        | Reply::Scanned(_) => 0,
        Reply::CommandPositions(_)
        | Reply::Busiest(_)
        | Reply::Unread(_)
        | Reply::PendingWebhooks { .. } => 2,
        Reply::DeviceDigests(_) => IMPORT_UPDATES,
        Reply::Changed(_) | Reply::Page(_) | Reply::Revised(_) | Reply::Erasure(_) => CHANGES,
        Reply::Room(_) => ROOMS,
        Reply::Throttled(_) => NODE_LOCAL,
        Reply::Failed(failure) => match failure {
            Failure::Timeout
            | Failure::NoLeader
            | Failure::Busy
            | Failure::Storage
            | Failure::TooLarge => 0,
            Failure::Conflict => ATOMIC_UPDATES,
            Failure::Unsupported | Failure::DiskFull => NODE_LOCAL,
        },
        Reply::StreamRejected(rejection) => match rejection {
            StreamError::Closed
            | StreamError::Mismatch
            | StreamError::TooLarge
            | StreamError::TooManySubstreams
            | StreamError::Unclaimed => 0,
        },
    }
}

fn content_level(content: &BatchContent) -> u64 {
    match content {
        BatchContent::Deliver { .. }
        | BatchContent::FanOut { .. }
        | BatchContent::Push { .. }
        | BatchContent::Kick { .. }
        | BatchContent::CloseSessions { .. }
        | BatchContent::SendBan { .. }
        | BatchContent::SystemAccounts { .. } => 0,
        BatchContent::Room(_) => ROOMS,
        BatchContent::DeviceRegistered { .. } => 2,
        BatchContent::BulkPush { .. }
        | BatchContent::Members(_)
        | BatchContent::EvictMembers { .. }
        | BatchContent::DeliverCached { .. }
        | BatchContent::FindOnline { .. }
        | BatchContent::FindOnlineCached { .. } => FLOW_CONTROL,
    }
}

fn action_level(action: ConversationAction) -> u64 {
    match action {
        ConversationAction::OpenIfAbsent { .. }
        | ConversationAction::Reopen { .. }
        | ConversationAction::ReadTo { .. }
        | ConversationAction::DeleteTo { .. }
        | ConversationAction::Remove
        | ConversationAction::AckTo { .. } => 0,
        ConversationAction::Join { .. }
        | ConversationAction::Leave
        | ConversationAction::Hide
        | ConversationAction::Show
        | ConversationAction::CreateCursor { .. } => 2,
        ConversationAction::RevokePermit => PERMITS,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{model::id::ConnId, request::Request};

    #[test]
    fn required_level_includes_nested_types() {
        let content = BatchContent::DeviceRegistered { conn: ConnId(7) };
        assert_eq!(required_level(&Envelope::DeliveryBatch { receipt: None, content }), 2);
        let response = Box::new(ShardResponse::Reply(Reply::Unread(None)));
        assert_eq!(required_level(&Envelope::Response { id: 1, response }), 2);
        let request = ShardRequest::Api(Request::Unread { uid: "ann".into(), new: None });
        assert_eq!(request_level(&request), level_implied_by(3));
        assert_eq!(required_level(&greeting()), 0);
    }
}
