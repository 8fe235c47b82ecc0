//! The messages between a coordinator and the nodes: a released format, on HTTP and peer links.
//!
//! Requests are JSON. A response is a status byte, the size of its whole body (u32, little-endian)
//! and a chunk of that body. Groups are numbered as in [`jindou_cluster::GroupId`].

use bytes::{Buf as _, Bytes};
use jindou_backup::{ClusterInfo, MAX_PAGE_BYTES, SourceError, Trust};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

/// Precedes a request in a control message.
pub(crate) const LINK_PREFIX: &[u8] = b"backup";
/// Links do not fragment responses, so Raft's wait behind a chunk. Few pages need more than one.
pub(super) const CHUNK_SIZE_MAX: usize = 1 << 20;

const OK: u8 = 0;
const GAP: u8 = 1;
const UNAVAILABLE: u8 = 2;
const REJECTED: u8 = 3;
/// Like `UNAVAILABLE`, but another contact node may succeed.
const ISOLATED: u8 = 4;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Request {
    /// The cluster that the coordinator reads; 0 until it is known.
    pub(crate) cluster_id: u64,
    pub(crate) operation: Operation,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Operation {
    /// Returns a [`Description`].
    Describe,
    /// Returns an optional [`Leader`] for each group.
    Leaders,
    /// Returns the result of a read on `node`, from `offset`.
    Read { node: u64, read: Read, offset: usize },
}

/// A request to a node's storage.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Read {
    RenewLease,
    /// Returns the snapshot's ID and applied index, as a JSON pair.
    OpenSnapshot {
        group: u16,
    },
    Page {
        snapshot: u64,
        number: u64,
    },
    CloseSnapshot {
        snapshot: u64,
    },
    /// Repeating this returns the same entries, possibly followed by more.
    Feed {
        group: u16,
        after: u64,
    },
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Description {
    pub(crate) cluster_id: u64,
    pub(crate) info: ClusterInfo,
    pub(crate) members: Vec<Member>,
    /// The time of the nodes' clocks.
    pub(crate) unix_ms: u64,
    pub(crate) trust: Trust,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Member {
    pub(crate) node: u64,
    /// Its address for peer links.
    pub(crate) addr: String,
    pub(crate) api_url: String,
}

/// The report of a leader that holds a read lease.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Leader {
    pub(crate) node: u64,
    pub(crate) applied: u64,
    /// All members of the group.
    pub(crate) replicas: Vec<u64>,
}

pub(crate) fn to_json(value: &impl Serialize) -> String {
    // Serializing these types cannot fail.
    serde_json::to_string(value).unwrap_or_default()
}

pub(super) fn from_json<T: DeserializeOwned>(body: &[u8]) -> Result<T, SourceError> {
    serde_json::from_slice(body).map_err(|_| malformed())
}

/// A successful response with the chunk of `body` that starts at `offset`.
pub(crate) fn success(body: &[u8], offset: usize) -> Bytes {
    encode(OK, body, offset)
}

pub(crate) fn json(value: &impl Serialize) -> Bytes {
    success(to_json(value).as_bytes(), 0)
}

pub(crate) fn gap() -> Bytes {
    encode(GAP, &[], 0)
}

pub(crate) fn unavailable(reason: &str) -> Bytes {
    encode(UNAVAILABLE, reason.as_bytes(), 0)
}

pub(crate) fn rejected(reason: &str) -> Bytes {
    encode(REJECTED, reason.as_bytes(), 0)
}

pub(crate) fn isolated(reason: &str) -> Bytes {
    encode(ISOLATED, reason.as_bytes(), 0)
}

pub(super) fn is_isolated(response: &[u8]) -> bool {
    response.first() == Some(&ISOLATED)
}

fn encode(status: u8, body: &[u8], offset: usize) -> Bytes {
    let size = u32::try_from(body.len()).unwrap_or(u32::MAX);
    let chunk = body.get(offset..).and_then(|rest| rest.chunks(CHUNK_SIZE_MAX).next());
    [&[status][..], &size.to_le_bytes(), chunk.unwrap_or_default()].concat().into()
}

/// Returns the size of the whole body, and this chunk of it.
pub(super) fn decode(mut response: Bytes) -> Result<(usize, Bytes), SourceError> {
    let status = response.try_get_u8().map_err(|_| malformed())?;
    let size = response.try_get_u32_le().map_err(|_| malformed())? as usize;
    let reason = || String::from_utf8_lossy(&response).replace(char::is_control, " ");
    match status {
        OK if (response.len()..=MAX_PAGE_BYTES).contains(&size) => Ok((size, response)),
        GAP => Err(SourceError::Gap),
        UNAVAILABLE | ISOLATED => Err(SourceError::Unavailable(reason())),
        REJECTED => Err(SourceError::Rejected(reason())),
        _ => Err(malformed()),
    }
}

pub(super) fn malformed() -> SourceError {
    SourceError::Unavailable("malformed response to a backup request".to_owned())
}
