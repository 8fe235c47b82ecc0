//! Raft log inspection for operators. Shows entry types and times but never contents, which include
//! messages and tokens.

use std::time::Duration;

use jindou_api::{LogEntryView, LogPage, LogQuery};
use jindou_cluster::{
    CLUSTER_SLOT,
    control::{
        LogLine,
        message::{ControlRequest, ControlResponse},
    },
};
use jindou_core::effect::Place;

use super::Operator;

/// Timeout for a node to read its log.
const READ_MAX: Duration = Duration::from_secs(5);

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

impl Operator {
    /// A page of a node's log.
    pub(in crate::node) async fn logs(&self, query: LogQuery) -> Result<LogPage, String> {
        let slot = query.slot.unwrap_or(CLUSTER_SLOT);
        let request = ControlRequest::Logs {
            slot: slot.0,
            after: query.after,
            before: query.before,
            limit: query.limit,
        };
        match self.control.ask(query.node, Place::Slot(slot), request, READ_MAX).await {
            ControlResponse::Logs { lines, applied, last } => {
                Ok(LogPage { entries: lines.into_iter().map(view).collect(), applied, last })
            }
            ControlResponse::Failed { reason, .. } => Err(reason),
            _ => Err("unexpected response from node".to_owned()),
        }
    }
}
