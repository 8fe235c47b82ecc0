//! Write rejection while the cluster is out of disk space (docs/operate/disk-space.md).
//!
//! The shard that receives a write rejects it before its first transmission, so the rejection is
//! definite (G5).

use crate::{
    model::{
        channel_info::{List, ListChange},
        message::flag,
    },
    request::Request,
};

/// The disk space state of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskStatus {
    /// Bytes that the node keeps free.
    pub reserve: u64,
    /// This node has reached its reserve.
    pub is_low: bool,
    /// Too few nodes have space: writes that add data are rejected.
    pub rejects_writes: bool,
    /// This node stores no entries from other leaders.
    pub is_replication_paused: bool,
}

/// Whether a request adds data. The small writes that logins, reads and moderation need do not count.
pub(crate) fn adds_data(request: &Request) -> bool {
    match request {
        Request::Send(send) => send.flags & flag::NO_PERSIST == 0,
        Request::StreamEvent(_) | Request::ClaimStream(_) | Request::Import(_) => true,
        Request::WriteChannel { members, .. } => !members.is_empty(),
        Request::ChangeList { list, change, uids, .. } => {
            *list != List::Deny
                && matches!(change, ListChange::Add | ListChange::Set)
                && !uids.is_empty()
        }
        Request::Disband { .. }
        | Request::ReadList { .. }
        | Request::ReadInfo { .. }
        | Request::LastSeq { .. }
        | Request::Messages { .. }
        | Request::Summaries { .. }
        | Request::CachedSummaries { .. }
        | Request::Leaders
        | Request::SetToken { .. }
        | Request::QuitDevices { .. }
        | Request::Online { .. }
        | Request::ReadTo { .. }
        | Request::DeleteConversation { .. }
        | Request::Conversations { .. }
        | Request::Connections
        | Request::CloseConnection { .. }
        | Request::Metrics
        | Request::WriteClusterKeys { .. }
        | Request::ReadClusterKeys { .. }
        | Request::ChangeSystemAccounts { .. }
        | Request::Find { .. }
        | Request::ReadClaim { .. }
        | Request::Streams { .. }
        | Request::CommandConversations { .. }
        | Request::MarkFetched { .. }
        | Request::AckFetched { .. }
        | Request::AckCommand { .. }
        | Request::ReadRecipients { .. }
        | Request::Scan(_)
        | Request::CacheSystemAccounts { .. }
        | Request::CommandPositions { .. }
        | Request::ChangeDevice(_)
        | Request::Busiest
        | Request::TrySend { .. }
        | Request::AppendClusterKey { .. }
        | Request::Unread { .. }
        | Request::CacheUnread { .. }
        | Request::PendingWebhooks { .. }
        | Request::Throttled
        | Request::SetFlag { .. }
        | Request::SwapClusterKeys(_) => false,
    }
}
