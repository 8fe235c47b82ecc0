//! Reads the last seq of every channel.
//!
//! The nodes' channel listings return many at once. But they skip rows that share a creation time
//! across pages or whose slot changes its leader, and report 0 if a channel's leader is offline. The
//! slot logs name all channels, so the remaining ones are read individually.

use std::collections::BTreeMap;

use jindou_api::percent_encoded;
use jindou_core::model::{channel_info::kind, id::Name};
use serde::Deserialize;

use super::{Server, messages};
use crate::{client::Result, model::Channel, parallel::Workers, progress::Stage};

const ROWS_PER_PAGE: usize = 1000;

/// Omits channels without messages.
pub(super) fn read(server: &Server, workers: &Workers) -> Result<BTreeMap<Channel, u64>> {
    let stage = workers.progress.stage("listing channels", server.leaders.len() as u64);
    let nodes = server.cluster.nodes.iter().filter(|node| node.online);
    let listed = workers.map(nodes, |node| list(server, node.id, &stage))?;
    let mut seqs: BTreeMap<Channel, u64> = listed.into_iter().flatten().collect();
    let unlisted = server.leaders.keys().filter(|channel| !seqs.contains_key(channel));
    let unlisted = workers.map(unlisted, |channel| {
        stage.add(1);
        Ok((channel.clone(), read_one(server, channel).map_err(|error| error.context(channel))?))
    })?;
    seqs.extend(unlisted);
    seqs.retain(|_, seq| *seq > 0);
    Ok(seqs)
}

fn list(server: &Server, node: u64, stage: &Stage) -> Result<Vec<(Channel, u64)>> {
    #[derive(Deserialize)]
    struct Page {
        more: u8,
        data: Vec<Row>,
    }

    #[derive(Deserialize)]
    struct Row {
        channel_id: Name,
        channel_type: u8,
        last_message_seq: u64,
        /// Empty if the channel's leader was not asked.
        active_format: String,
        created_at: i64,
    }

    let (mut seqs, mut offset) = (Vec::new(), 0);
    loop {
        let path = format!(
            "/cluster/nodes/{node}/channels?limit={ROWS_PER_PAGE}&offset_created_at={offset}"
        );
        let Page { more, mut data } = server.manager().get(&path)?;
        let oldest = data.last().map_or(0, |row| row.created_at);
        data.retain(|row| !row.active_format.is_empty());
        stage.add(data.len() as u64);
        let seq = |row: Row| {
            (Channel { id: row.channel_id, kind: row.channel_type }, row.last_message_seq)
        };
        seqs.extend(data.into_iter().map(seq));
        if more == 0 || oldest <= 0 || (offset != 0 && oldest >= offset) {
            return Ok(seqs);
        }
        offset = oldest;
    }
}

fn read_one(server: &Server, channel: &Channel) -> Result<u64> {
    #[derive(Deserialize)]
    struct Last {
        message_seq: u64,
    }

    if channel.kind == kind::PERSON && !channel.id.contains('@') {
        return Ok(0);
    }
    // Unlike the route below, a history read elects a new leader if necessary. Seq 0 selects the
    // newest messages.
    if let Some(newest) = messages::read_from_leader(server, channel, 0, 1)? {
        return Ok(newest.last().map_or(0, |message| message.message_seq));
    }
    let (id, kind) = (percent_encoded(&channel.id, "-_.~"), channel.kind);
    let path = format!("/channel/max_message_seq?channel_id={id}&channel_type={kind}");
    Ok(server.api.get::<Last>(&path)?.message_seq)
}
