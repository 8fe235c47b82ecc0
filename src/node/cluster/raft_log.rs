//! Raft log inspection for operators. Shows entry types and times but never contents, which include
//! messages and tokens.

use std::time::Duration;

use jindou_api::{LogEntryView, LogPage, LogQuery};
use jindou_cluster::{
    METADATA_GROUP,
    control::{
        LogLine,
        message::{ControlRequest, ControlResponse},
    },
};
use jindou_core::effect::RemoteTarget;

use super::{ClusterAdmin, error::AdminError};

/// Timeout for a node to read its log.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

fn view(line: LogLine) -> LogEntryView {
    LogEntryView {
        index: line.index,
        term: line.term,
        kind: line.kind,
        commands: line.commands,
        size: line.size,
        time_ms: line.time_ms,
    }
}

impl ClusterAdmin {
    /// A page of a node's log.
    pub(in crate::node) async fn logs(&self, query: LogQuery) -> Result<LogPage, AdminError> {
        let raft_group = query.raft_group.unwrap_or(METADATA_GROUP);
        let request = ControlRequest::Logs {
            slot: raft_group.0,
            after: query.after,
            before: query.before,
            limit: query.limit,
        };
        match self
            .control
            .request_node(query.node, RemoteTarget::RaftGroup(raft_group), request, READ_TIMEOUT)
            .await
        {
            ControlResponse::Logs { lines, applied, last } => {
                Ok(LogPage { entries: lines.into_iter().map(view).collect(), applied, last })
            }
            ControlResponse::Failed { reason, .. } => Err(AdminError::Rejected(reason)),
            _ => Err(AdminError::UnexpectedResponse("node")),
        }
    }
}
