//! Recovers the command message cursors of an installation that once ran v2.2.3 or earlier.
//!
//! Up to v2.2.2, acknowledgements went to one node's database without a log entry. v2.2.3 logged them
//! under a command number that v2.2.5 cannot decode.

use jindou_api::percent_encoded;
use jindou_core::model::id::COMMAND_SUFFIX;
use serde::Deserialize;

use super::{Server, replay::Replay};
use crate::{
    client::Result,
    model::{Channel, Snapshot},
    parallel::Workers,
};

#[derive(Deserialize)]
struct Page {
    data: Vec<Row>,
}

#[derive(Deserialize)]
struct Row {
    uid: String,
    #[serde(flatten)]
    channel: Channel,
    readed_to_msg_seq: u64,
}

/// Reads the stored cursors of each user who appears to have pending command messages.
pub(super) fn recover(
    snapshot: &Snapshot,
    replay: &mut Replay,
    server: &Server,
    workers: &Workers,
) -> Result<()> {
    let is_cursor = |channel: &Channel| channel.id.ends_with(COMMAND_SUFFIX);
    let behind = snapshot.users.iter().filter(|(_, user)| {
        let mut rows = user.conversations.iter();
        rows.any(|(channel, row)| is_cursor(channel) && row.read_to < snapshot.last_seq(channel))
    });
    let nodes = || server.cluster.nodes.iter().filter(|node| node.online);
    let reads: Vec<_> =
        behind.flat_map(|(uid, _)| nodes().map(move |node| (uid, node.id))).collect();
    let stage = workers.progress.stage("reading command cursors", reads.len() as u64);
    let pages = workers.map(reads, |(uid, node)| {
        let encoded = percent_encoded(uid, "-_.~");
        let path = format!("/cluster/conversations?node_id={node}&uid={encoded}");
        let Page { mut data } = server.manager().get(&path)?;
        data.retain(|row| *row.uid == **uid && is_cursor(&row.channel));
        data.shrink_to_fit();
        stage.add(1);
        Ok(data)
    })?;
    for row in pages.into_iter().flatten() {
        replay.acknowledge(row.uid.into(), row.channel, row.readed_to_msg_seq);
    }
    Ok(())
}
