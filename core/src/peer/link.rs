//! Envelope encoding and capability negotiation for links between nodes.
//!
//! ```text
//!  batch  = record*
//!  record = version (1 byte) | size (4 bytes, little-endian) | archive (size bytes)
//! ```
//! An archive is the rkyv form of one [`Envelope`]. Peer input is validated before use, and one
//! invalid record rejects the whole batch.
//!
//! Variants are only ever appended to [`Envelope`]. When a node comes up, each shard advertises its
//! capability level to that node's shards in a greeting. A peer is never sent an envelope above its
//! level.

use bytes::Bytes;
use rkyv::{
    rancor,
    ser::{Positional, Writer},
};

use crate::{
    entry::ConversationAction,
    model::stream::StreamError,
    peer::envelope::{
        BatchContent, Envelope, RemoteLookup, SendOutcome, ShardRequest, ShardResponse,
    },
    request::{Failure, Reply},
};

/// The only supported record version.
pub const VERSION: u8 = 1;

/// This release's capability level; the first release has 0. 1: [`Envelope::Missed`]; 2:
/// [`Envelope::Undelivered`]; 3: [`ShardRequest::JwtLogin`], [`Envelope::SendRewritten`]; 4: flow
/// control; 5: atomic updates.
pub const CAPABILITY_LEVEL: u64 = 5;
/// The level of `Request::SetFlag` and `Request::SwapClusterKeys`.
pub(crate) const ATOMIC_UPDATES: u64 = 5;
/// The level of [`Envelope::Credit`], cached member sets and bulk pushes.
pub(crate) const FLOW_CONTROL: u64 = 4;
/// The level of [`Envelope::SendRewritten`].
pub(crate) const HOOK_REWRITES: u64 = 3;
/// The level of envelopes that never leave their node.
pub(crate) const NODE_LOCAL: u64 = u64::MAX;
/// The response ID of a greeting, which matches no pending request.
const GREETING: u64 = u64::MAX;

/// The archive size limit in bytes. Real envelopes are much smaller: the API limits requests, and
/// the frame size limits messages.
pub const RECORD_SIZE_MAX: usize = 15 << 20;

const HEADER_SIZE: usize = 5;

/// An envelope encoding or decoding error.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    #[error("envelope of {0} bytes exceeds the link limit")]
    TooLarge(usize),
    #[error("unsupported envelope version {0}: both nodes must run the same release")]
    Version(u8),
    /// A record's declared size exceeds the remaining input.
    #[error("truncated record")]
    Truncated,
    #[error("malformed envelope: {0}")]
    Malformed(rancor::Error),
}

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
    }
}

/// Appends an archive to a buffer, with positions relative to `start`.
struct AppendWriter<'a> {
    bytes: &'a mut Vec<u8>,
    start: usize,
}

impl Positional for AppendWriter<'_> {
    fn pos(&self) -> usize {
        self.bytes.len() - self.start
    }
}

impl Writer<rancor::Error> for AppendWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> Result<(), rancor::Error> {
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }
}

/// Appends one envelope's record.
///
/// # Errors
/// It exceeds [`RECORD_SIZE_MAX`]; `out` is then unchanged.
pub fn push(out: &mut Vec<u8>, envelope: &Envelope) -> Result<(), LinkError> {
    let before = out.len();
    out.extend_from_slice(&[VERSION, 0, 0, 0, 0]);
    let start = out.len();
    let written = rkyv::api::high::to_bytes_in(envelope, AppendWriter { bytes: out, start });
    if let Err(error) = written {
        out.truncate(before);
        return Err(LinkError::Malformed(error));
    }
    let size = out.len() - start;
    match (u32::try_from(size), out.get_mut(before + 1..start)) {
        (Ok(size_32), Some(head)) if size <= RECORD_SIZE_MAX => {
            head.copy_from_slice(&size_32.to_le_bytes());
            Ok(())
        }
        _ => {
            out.truncate(before);
            Err(LinkError::TooLarge(size))
        }
    }
}

/// Encodes a batch.
///
/// # Errors
/// An envelope exceeds [`RECORD_SIZE_MAX`].
pub fn encode(envelopes: &[Envelope]) -> Result<Vec<u8>, LinkError> {
    let mut out = Vec::new();
    envelopes.iter().try_for_each(|envelope| push(&mut out, envelope))?;
    Ok(out)
}

/// Decodes a batch.
///
/// # Errors
/// The input is not a sequence of records as written by [`push`].
pub fn decode(bytes: &Bytes) -> Result<Vec<Envelope>, LinkError> {
    let mut envelopes = Vec::new();
    let mut rest: &[u8] = bytes;
    while let Some((version, after)) = rest.split_first() {
        if *version != VERSION {
            return Err(LinkError::Version(*version));
        }
        let (size, after) =
            after.split_first_chunk::<{ HEADER_SIZE - 1 }>().ok_or(LinkError::Truncated)?;
        let size = usize::try_from(u32::from_le_bytes(*size)).unwrap_or(usize::MAX);
        if size > RECORD_SIZE_MAX {
            return Err(LinkError::TooLarge(size));
        }
        let archive = after.get(..size).ok_or(LinkError::Truncated)?;
        let envelope = rkyv::from_bytes::<Envelope, rancor::Error>(archive);
        envelopes.push(envelope.map_err(LinkError::Malformed)?);
        rest = after.get(size..).unwrap_or_default();
    }
    Ok(envelopes)
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use rkyv::{Archive, Archived, Serialize};

    use super::*;
    use crate::{
        model::{
            id::{ConnId, NodeId, SessionAddr},
            message::Message,
        },
        peer::envelope::{AnnouncedSession, Except, SendTask},
    };

    /// An archived enum is as large as its largest variant. Mixed-version clusters work only while
    /// these sizes match the first release.
    #[test]
    fn archived_sizes_match_first_release() {
        assert_eq!(size_of::<Archived<Envelope>>(), 167);
        assert_eq!(size_of::<Archived<ShardRequest>>(), 42);
        assert_eq!(size_of::<Archived<ShardResponse>>(), 27);
        assert_eq!(size_of::<Archived<Request>>(), 35);
        assert_eq!(size_of::<Archived<Reply>>(), 18);
        assert_eq!(size_of::<Archived<BatchContent>>(), 115);
        assert_eq!(size_of::<Archived<SendTask>>(), 146);
        assert_eq!(size_of::<Archived<Message>>(), 88);
        assert_eq!(size_of::<Archived<RemoteLookup>>(), 19);
        assert_eq!(size_of::<Archived<AnnouncedSession>>(), 34);
    }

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

    /// The first release's definition.
    #[derive(Archive, Serialize)]
    enum FirstExcept {
        None,
        Sender(SessionAddr),
        Since(i64),
    }

    #[test]
    fn except_encoding_matches_first_release() {
        let session = SessionAddr { node: NodeId(1001), conn: ConnId(7) };
        let since = Except::Since { ms: -5, sender: Some(session) };
        for (now, first) in [
            (Except::None, FirstExcept::None),
            (Except::Sender(session), FirstExcept::Sender(session)),
            (since, FirstExcept::Since(-5)),
        ] {
            let now = rkyv::to_bytes::<rancor::Error>(&now).unwrap();
            assert_eq!(*now, *rkyv::to_bytes::<rancor::Error>(&first).unwrap());
        }
    }
}
