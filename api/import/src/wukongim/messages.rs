//! Reads histories from v2.2.5, which zeroes the header of the first message in every page.

use jindou_core::model::{
    channel_info::kind,
    id::{COMMAND_SUFFIX, person_channel},
};
use serde_json::json;

use super::Server;
use crate::{
    client::{ImportError, Result},
    model::{Channel, Message},
    source::{MessagePage, READER, read_by_stored_id},
};

/// A search scans the whole channel, so longer histories are not searched.
const SEARCHED_MAX: u64 = 1_000_000;

/// The login uid and channel ID from which v2.2.5 derives a stored ID. There are none for about half
/// of the command channels of two users, because the suffix changes the order of the uids.
fn address_of(Channel { id, kind }: &Channel) -> Option<(&str, &str)> {
    if *kind != kind::PERSON {
        return Some((READER, id));
    }
    let mut splits = id.match_indices('@').filter_map(|(at, _)| id.get(..at).zip(id.get(at + 1..)));
    splits
        .find(|(a, b)| !a.trim().is_empty() && !b.trim().is_empty() && person_channel(a, b) == **id)
}

/// Reads up to `count` messages from seq `first`. All but seq 1 have their headers.
pub(super) fn read(
    server: &Server,
    channel: &Channel,
    first: u64,
    count: u64,
) -> Result<Vec<Message>> {
    let overlap = u64::from(first > 1);
    let (start, count) = (first - overlap, count + overlap);
    let mut page = match read_from_leader(server, channel, start, count)? {
        Some(page) => page,
        None => read_from_replica(server, channel, start, count)?,
    };
    page.retain(|message| message.message_seq >= first);
    Ok(page)
}

/// Reads through the route that any node forwards. `None` if it cannot address the channel.
pub(super) fn read_from_leader(
    server: &Server,
    channel: &Channel,
    start: u64,
    count: u64,
) -> Result<Option<Vec<Message>>> {
    let Some((reader, id)) = address_of(channel) else { return Ok(None) };
    let body = json!({
        "login_uid": reader, "channel_id": id, "channel_type": channel.kind,
        "start_message_seq": start, "limit": count, "pull_mode": 1,
    });
    let page: MessagePage = server.api.post("/channel/messagesync", &body)?;
    Ok(Some(page.messages.unwrap_or_default()))
}

/// Reads one message from the leader, and never from a follower.
pub(super) fn read_led(server: &Server, channel: &Channel, seq: u64) -> Result<Option<Message>> {
    let leader = server.leaders.get(channel).and_then(|id| server.online_node(*id));
    let page = match (read_from_leader(server, channel, seq, 1)?, leader) {
        (Some(page), _) => page,
        (None, Some(leader)) => {
            read_by_stored_id(&server.api.for_node(&leader.api_server_addr), channel, seq, 1)?
        }
        (None, None) => {
            return Err(ImportError::Request(format!("the leader of {channel} is offline")));
        }
    };
    Ok(page.into_iter().find(|message| message.message_seq == seq))
}

/// Reads the replica of the `--from` node, or the leader's own if that is absent or behind.
fn read_from_replica(
    server: &Server,
    channel: &Channel,
    start: u64,
    count: u64,
) -> Result<Vec<Message>> {
    let page = read_by_stored_id(&server.api, channel, start, count)?;
    match server.leaders.get(channel).and_then(|id| server.online_node(*id)) {
        Some(leader) if (page.len() as u64) < count && server.cluster.nodes.len() > 1 => {
            read_by_stored_id(&server.api.for_node(&leader.api_server_addr), channel, start, count)
        }
        _ => Ok(page),
    }
}

/// Finds the header of seq 1 with a search, which reads backwards and therefore keeps it.
pub(super) fn restore_first_header(
    server: &Server,
    channel: &Channel,
    last_seq: u64,
    first: &mut Message,
) -> Result<()> {
    first.header.sync_once = channel.id.ends_with(COMMAND_SUFFIX).into();
    let Some((reader, id)) = address_of(channel).filter(|_| last_seq <= SEARCHED_MAX) else {
        return Ok(());
    };
    let body = json!({
        "login_uid": reader, "channel_id": id, "channel_type": channel.kind,
        "client_msg_nos": [first.client_msg_no],
    });
    let page: MessagePage = server.api.post("/messages", &body)?;
    if let Some(found) = page.messages.iter().flatten().find(|found| found.message_seq == 1) {
        first.header = found.header;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn person_channel_is_read_as_participant() {
        for (a, b) in [("ann", "bob"), ("ann@example.com", "bob@example.com")] {
            let channel = Channel { id: person_channel(a, b).into(), kind: kind::PERSON };
            let (reader, peer) = address_of(&channel).unwrap_or_default();
            assert_eq!(person_channel(reader, peer), *channel.id);
        }
        assert_eq!(address_of(&Channel { id: "b@a".into(), kind: kind::PERSON }), None);
    }
}
