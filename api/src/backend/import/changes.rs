//! Reads and writes the trims, edits and removals of an imported history.

use bytes::Bytes;
use futures::future::join_all;
use jindou_core::model::change::{
    Change, Feed, ImportedChange, Operation, Page, Query, RevisedMessage, Revision,
};
use schemars::JsonSchema;
use serde::Serialize;

use super::{CONCURRENCY, channel_of};
use crate::{
    backend::change::{error::unexpected, query, submit},
    json::{Decimal, MessageId, body},
    protocol::response::{ApiError, ApiResult, json_response, ok},
    request::ApiRequest,
    state::ApiState,
};

/// Clients read versions as JavaScript numbers.
const VERSION_END: u64 = 1 << 53;

body! {
    /// A changed message, in the history format.
    RevisedBody {
        message_id: MessageId,
        message_seq: u64,
        payload: Bytes,
        version: Decimal,
        updated_at_ms: i64,
        revoke: u8,
        revoker: String,
        is_deleted: u8,
    }
}

body! {
    /// POST /migrate/changes. Takes the stored channel ID. `floor` is the highest trimmed seq.
    ImportChangesBody {
        channel_id: String,
        channel_type: u8,
        floor: u64,
        messages: Vec<RevisedBody>,
    }
}

body! {
    /// POST /migrate/changes/read. Takes the stored channel ID, and an exclusive change counter.
    ReadChangesBody { channel_id: String, channel_type: u8, after: u64, }
}

fn version_of(body: RevisedBody) -> Result<ImportedChange, ApiError> {
    if body.version.0 >= VERSION_END {
        return Err(ApiError::Static("version is out of range"));
    }
    let revision = Revision {
        version: body.version.0,
        updated_ms: body.updated_at_ms,
        revoker: (body.revoke == 1).then(|| body.revoker.into()),
        is_deleted: body.is_deleted == 1,
    };
    let (seq, id, payload) = (body.message_seq, body.message_id.0, body.payload);
    Ok(ImportedChange::Version { seq, id, payload, revision })
}

/// POST /migrate/changes.
pub(super) async fn write(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let ImportChangesBody { channel_id, channel_type, floor, messages } = req.parse_body()?;
    let channel = channel_of(api, &channel_id, channel_type)?;
    api.settings.check_count("messages", messages.len())?;
    let mut changes = messages.into_iter().map(version_of).collect::<Result<Vec<_>, _>>()?;
    changes.extend((floor > 0).then_some(ImportedChange::Floor(floor)));
    let commit = |change: &ImportedChange| {
        let operation = Operation::Import(Box::new(change.clone()));
        submit(api, Change { channel: channel.clone(), actor: "".into(), notify: false, operation })
    };
    for batch in changes.chunks(CONCURRENCY) {
        for result in join_all(batch.iter().map(commit)).await {
            result?;
        }
    }
    if floor > 0 {
        api.sweep_soon(channel, floor);
    }
    Ok(ok())
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ChangedSeqs")]
pub(crate) struct ChangedSeqsJson {
    seqs: Vec<u64>,
    next: u64,
    more: bool,
}

/// POST /migrate/changes/read: the seqs of the messages that have a new version.
pub(super) async fn read(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let ReadChangesBody { channel_id, channel_type, after } = req.parse_body()?;
    let channel = channel_of(api, &channel_id, channel_type)?;
    let feed = Feed { channel: channel.clone(), reader: "".into(), after, limit: u32::MAX };
    let Page::Updates(page) = query(api, &channel, Query::Updates(feed)).await? else {
        return Err(unexpected());
    };
    let seqs = page.items.iter().map(RevisedMessage::seq).collect();
    Ok(json_response(&ChangedSeqsJson { seqs, next: page.next, more: page.has_more }))
}
