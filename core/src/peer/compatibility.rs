//! Whether the previous release can decode an envelope. The simulator checks this for everything
//! that is sent while a node may still run that release.
//!
//! Variants are only ever appended, so those of the previous release are the first of each enum.
//! The counts below change with a release, and a new variant needs no entry here.

use rkyv::{
    Archive, Serialize,
    api::{high::HighSerializer, root_position},
    rancor,
    ser::allocator::ArenaHandle,
    util::AlignedVec,
};

use crate::{
    peer::envelope::{Envelope, ShardRequest, ShardResponse},
    release::format,
    request::Reply,
};

const RELEASED_ENVELOPES: u8 = 24;
const RELEASED_BATCH_CONTENTS: u8 = 16;
const RELEASED_SHARD_REQUESTS: u8 = 7;
const RELEASED_SHARD_RESPONSES: u8 = 7;
const RELEASED_REPLIES: u8 = 37;
const RELEASED_FAILURES: u8 = 9;
const RELEASED_PAGES: u8 = 14;

/// Whether the previous release decodes this envelope. It encodes the envelope, so it is slow.
pub fn is_released(envelope: &Envelope) -> bool {
    if let Envelope::Request { request, .. } = envelope {
        is_released_request(request)
    } else if let Envelope::Response { response, .. } = envelope {
        is_released_response(response)
    } else if let Envelope::DeliveryBatch { content, .. } = envelope {
        is_among_first(content, RELEASED_BATCH_CONTENTS)
    } else {
        is_among_first(envelope, RELEASED_ENVELOPES)
    }
}

fn is_released_request(request: &ShardRequest) -> bool {
    if let ShardRequest::Api(request) = request {
        request.format() <= format::RELEASED
    } else {
        is_among_first(request, RELEASED_SHARD_REQUESTS)
    }
}

fn is_released_response(response: &ShardResponse) -> bool {
    let ShardResponse::Reply(reply) = response else {
        return is_among_first(response, RELEASED_SHARD_RESPONSES);
    };
    if let Reply::Page(page) = reply
        && let Ok(page) = &**page
    {
        is_among_first(page, RELEASED_PAGES)
    } else if let Reply::Failed(failure) = reply {
        is_among_first(failure, RELEASED_FAILURES)
    } else {
        is_among_first(reply, RELEASED_REPLIES)
    }
}

/// Whether a value is one of the first `count` variants of its enum. An archived enum begins with
/// the position of its variant.
fn is_among_first<T>(value: &T, count: u8) -> bool
where
    T: Archive + for<'a> Serialize<HighSerializer<AlignedVec, ArenaHandle<'a>, rancor::Error>>,
{
    let Ok(bytes) = rkyv::to_bytes::<rancor::Error>(value) else { return false };
    let position = bytes.get(root_position::<T::Archived>(bytes.len()));
    position.is_some_and(|position| *position < count)
}
