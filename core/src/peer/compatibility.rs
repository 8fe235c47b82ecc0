//! Which envelopes a node of another release can decode.
//!
//! Variants are only ever appended to [`Envelope`], and a new one is sent only once the cluster has
//! enabled its entry format. The simulator checks that against [`required_format`].

use crate::{
    model::{change::Page, stream::StreamError},
    peer::envelope::{
        BatchContent, Envelope, Except, RemoteLookup, RoomEvent, SendOutcome, ShardRequest,
        ShardResponse,
    },
    release::format,
    request::{Failure, Reply},
};

/// The first entry format whose nodes all decode this envelope. This match and those below are
/// exhaustive, so that a new variant cannot default to an old format.
pub fn required_format(envelope: &Envelope) -> u8 {
    match envelope {
        Envelope::Send { .. }
        | Envelope::SessionClosed { .. }
        | Envelope::Delivered { .. }
        | Envelope::NotOwner { .. }
        | Envelope::OutboxAck { .. }
        | Envelope::Leader { .. }
        | Envelope::Resumed { .. }
        | Envelope::Announce { .. } => format::INITIAL,
        Envelope::Missed { .. } => format::DEVICES,
        Envelope::Undelivered { .. } => format::DEVICES,
        Envelope::SendRewritten { .. } => format::HOOKS,
        Envelope::Credit { .. }
        | Envelope::Stalled { .. }
        | Envelope::UndeliveredOmitted { .. } => format::ATOMIC_UPDATES,
        Envelope::RoomWatch(_) => format::ROOMS,
        Envelope::NodeOmitted { .. }
        | Envelope::WatchClearance { .. }
        | Envelope::Clearance { .. } => format::RELEASE_0_5,
        Envelope::DedupeShortage { .. } => format::RELEASE_0_6,
        Envelope::RateUsage(_) => format::NODE_LOCAL,
        Envelope::Sent { outcome, .. } => match outcome {
            SendOutcome::Done { .. } | SendOutcome::Retry => format::INITIAL,
        },
        Envelope::Request { request, .. } => request_format(request),
        Envelope::Response { response, .. } => response_format(response),
        Envelope::DeliveryBatch { content, .. } => content_format(content),
        Envelope::Outbox { changes, .. } => {
            changes.iter().map(|change| change.format()).max().unwrap_or(format::INITIAL)
        }
    }
}

fn request_format(request: &ShardRequest) -> u8 {
    match request {
        ShardRequest::Login(_) | ShardRequest::Offline { .. } | ShardRequest::Recipients { .. } => {
            format::INITIAL
        }
        ShardRequest::JwtLogin(_) => format::HOOKS,
        ShardRequest::Online { .. } => format::ATOMIC_UPDATES,
        ShardRequest::Lookup(lookup) => match lookup {
            RemoteLookup::Person { .. }
            | RemoteLookup::Member { .. }
            | RemoteLookup::Commands { .. } => format::INITIAL,
        },
        ShardRequest::Api(request) => request.format(),
        ShardRequest::Timed(timed) => timed.request.format().max(format::RELEASE_0_6),
    }
}

fn response_format(response: &ShardResponse) -> u8 {
    match response {
        ShardResponse::LoginAccepted { .. }
        | ShardResponse::Code(_)
        | ShardResponse::NotLeader
        | ShardResponse::CreateSenderCursor
        | ShardResponse::Uids(_) => format::INITIAL,
        ShardResponse::Permit { .. } => format::PERMITS,
        ShardResponse::Expired { .. } => format::RELEASE_0_6,
        ShardResponse::Reply(reply) => reply_format(reply),
    }
}

fn reply_format(reply: &Reply) -> u8 {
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
        | Reply::Scanned(_) => format::INITIAL,
        Reply::CommandPositions(_)
        | Reply::Busiest(_)
        | Reply::Unread(_)
        | Reply::PendingWebhooks { .. } => format::DEVICES,
        Reply::DeviceDigests(_) => format::ATOMIC_UPDATES,
        Reply::Page(page) if matches!(**page, Ok(Page::Chats(_))) => format::RELEASE_0_6,
        Reply::Changed(_) | Reply::Page(_) | Reply::Revised(_) | Reply::Erasure(_) => {
            format::CHANGES
        }
        Reply::TimedStreams(_) | Reply::Rejections(_) => format::RELEASE_0_6,
        Reply::Room(_) => format::ROOMS,
        Reply::Extended(_) | Reply::Authenticated { .. } | Reply::Denied(_) => format::RELEASE_0_4,
        Reply::Throttled(_) | Reply::Overload(_) | Reply::Moderated(_) => format::NODE_LOCAL,
        Reply::Failed(failure) => match failure {
            Failure::Timeout
            | Failure::NoLeader
            | Failure::Busy
            | Failure::Storage
            | Failure::TooLarge => format::INITIAL,
            Failure::Conflict => format::ATOMIC_UPDATES,
            Failure::Unsupported | Failure::DiskFull | Failure::WritesPaused => format::NODE_LOCAL,
        },
        Reply::StreamRejected(rejection) => match rejection {
            StreamError::Closed
            | StreamError::Mismatch
            | StreamError::TooLarge
            | StreamError::TooManySubstreams
            | StreamError::Unclaimed => format::INITIAL,
        },
    }
}

fn content_format(content: &BatchContent) -> u8 {
    if content.message().is_some_and(|message| message.is_resync() || message.is_before_login()) {
        return format::RELEASE_0_5;
    }
    match content {
        BatchContent::Multicast { .. }
        | BatchContent::Deliver { except: Except::Outside { .. }, .. }
        | BatchContent::DeliverCached { except: Except::Outside { .. }, .. } => format::RELEASE_0_5,
        BatchContent::Deliver { .. }
        | BatchContent::FanOut { .. }
        | BatchContent::Push { .. }
        | BatchContent::Kick { .. }
        | BatchContent::CloseSessions { .. }
        | BatchContent::SendBan { .. }
        | BatchContent::SystemAccounts { .. } => format::INITIAL,
        BatchContent::Room(batch) => match *batch.event {
            RoomEvent::Subscribed { .. }
            | RoomEvent::Joined { .. }
            | RoomEvent::Backlog(_)
            | RoomEvent::Message { .. }
            | RoomEvent::Members { .. }
            | RoomEvent::Kicked { .. }
            | RoomEvent::Count(_)
            | RoomEvent::Closed => format::ROOMS,
            RoomEvent::UserViews(_) => format::RELEASE_0_4,
        },
        BatchContent::DeviceRegistered { .. } => format::DEVICES,
        BatchContent::BulkPush { .. }
        | BatchContent::Members(_)
        | BatchContent::EvictMembers { .. }
        | BatchContent::DeliverCached { .. }
        | BatchContent::FindOnline { .. }
        | BatchContent::FindOnlineCached { .. } => format::ATOMIC_UPDATES,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{model::id::ConnId, request::Request};

    #[test]
    fn required_format_includes_nested_types() {
        let content = BatchContent::DeviceRegistered { conn: ConnId(7) };
        let response = Box::new(ShardResponse::Reply(Reply::Unread(None)));
        let request = ShardRequest::Api(Request::Unread { uid: "ann".into(), new: None });
        let formats = [
            required_format(&Envelope::DeliveryBatch { receipt: None, content }),
            required_format(&Envelope::Response { id: 1, response }),
            request_format(&request),
        ];
        assert_eq!(formats, [format::DEVICES; 3]);
    }
}
