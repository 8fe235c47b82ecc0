//! Reads a channel's messages as one user sees them.

use jindou_core::{
    model::id::ChannelId,
    request::{ReadAs, Reply, Request, Selection, Target, Visibility},
};

use crate::state::Messaging;

/// Returns an unpacked reply. An empty `reader` has no floor or deletions.
///
/// A backend's reader is omitted until some channel reports per-user views. That one read is
/// repeated.
pub(crate) async fn read_as(
    api: &Messaging,
    reader: &str,
    channel: &ChannelId,
    selection: Selection,
    deadline_ms: Option<u64>,
) -> (Reply, Visibility) {
    let send = |request| {
        let target = Target::Id(channel.id.clone());
        match deadline_ms {
            Some(deadline_ms) => api.node.request_until(deadline_ms, target, request),
            None => api.node.request(target, request),
        }
    };
    if reader.is_empty() || !(api.can_read_as.get() || api.is_client()) {
        let request = selection.clone().into_request(channel.clone());
        let (reply, visibility) = send(request).await.unpack();
        if reader.is_empty() || !visibility.needs_reader {
            return (reply, visibility);
        }
        api.can_read_as.set(true);
    }
    let read = ReadAs { reader: reader.into(), channel: channel.clone(), selection };
    send(Request::ReadAs(Box::new(read))).await.unpack()
}

#[cfg(test)]
mod tests {
    #![expect(
        clippy::unwrap_used,
        clippy::indexing_slicing,
        clippy::wildcard_enum_match_arm,
        reason = "tests"
    )]
    use jindou_core::model::{command_position::CommandPosition, row::Summary};
    use serde_json::Value;

    use super::*;
    use crate::testing::{Fixture, message, read_log};

    const UPWARD: &str = r#"{"login_uid":"b","channel_id":"a","channel_type":1,
        "start_message_seq":1,"pull_mode":1,"limit":9}"#;

    fn post(fixture: &Fixture, path: &str, body: &str) -> Value {
        let (status, text) = fixture.post(path, body);
        assert_eq!(status, 200, "{text}");
        serde_json::from_str(&text).unwrap()
    }

    #[test]
    fn reader_is_named_once_a_channel_has_user_views() {
        for (needs_reader, available, request_count) in [(false, 2, 3), (true, 5, 4)] {
            let fixture = Fixture::with_responder(move |_, request| {
                let floor = if matches!(request, Request::ReadAs(_)) { 4 } else { 1 };
                Reply::Messages(Vec::new()).pack(Visibility { floor, needs_reader })
            });
            let empty = r#"{"login_uid":"b","channel_id":"a","channel_type":1}"#;
            for body in [UPWARD, UPWARD, empty] {
                let page = post(&fixture, "/channel/messagesync", body);
                assert_eq!(page["min_available_seq"], available);
            }
            assert_eq!(fixture.requests().len(), request_count);
        }
    }

    #[test]
    fn page_cut_short_by_hidden_payloads_has_more() {
        let fixture = Fixture::with_responder(|_, _| {
            let hidden = message(1, "g", 2).to_deleted().into();
            Reply::Messages(vec![hidden]).pack(Visibility { floor: 0, needs_reader: true })
        });
        assert_eq!(post(&fixture, "/channel/messagesync", UPWARD)["more"], 1);
    }

    /// Syncs two of 2,000 commands for a device. Returns their seqs and the number of requests.
    fn sync_commands(position: CommandPosition, floor: u64, expired_to: u64) -> (Vec<u64>, usize) {
        let fixture = Fixture::with_responder(move |_, request| {
            let reply = match request {
                Request::CommandPositions { .. } => {
                    Reply::CommandPositions(vec![(ChannelId::new("g____cmd", 2), position)])
                }
                Request::Summaries { .. } => {
                    Reply::Summaries(vec![Summary { last_seq: 2_000, floor, ..Summary::default() }])
                }
                Request::Messages { channel, first, last, count_max, .. } => {
                    let range = ((floor + 1).max(*first), *last);
                    let mut page = read_log(channel, 2_000, range, *count_max, true);
                    for message in page.iter_mut().filter(|message| message.seq <= expired_to) {
                        *message = message.to_deleted().into();
                    }
                    Reply::Messages(page)
                }
                _ => Reply::Done,
            };
            reply.pack(Visibility::default())
        });
        let list = post(&fixture, "/message/sync", r#"{"uid":"u","device_id":"d","limit":2}"#);
        let seqs = list.as_array().unwrap().iter().filter_map(|it| it["message_seq"].as_u64());
        let seqs: Vec<u64> = seqs.collect();
        if let Some(last) = seqs.last() {
            assert!(fixture.last_request().1.contains(&format!(", {last})]")));
        }
        let skips = fixture.requests().into_iter().filter(|(_, text)| text.contains("Skip"));
        assert_eq!(skips.count() > 0, expired_to > 0);
        (seqs, fixture.requests().len())
    }

    #[test]
    fn command_sync_passes_trimmed_and_expired_commands() {
        let start = CommandPosition::at(0);
        assert_eq!(sync_commands(start, 0, 1_000), (vec![1_001, 1_002], 15));
        assert_eq!(sync_commands(start, 2_000, 0), (vec![], 2));
        assert!(sync_commands(start, 0, 2_000).0.is_empty());
        // Nothing is left of the gap before the pushed range.
        let pushed = CommandPosition { pushed_after: 2, pushed_to: 50, ..start };
        assert_eq!(sync_commands(pushed, 2, 0).0, [51, 52]);
        assert_eq!(sync_commands(pushed, 0, 2).0, [51, 52]);
    }
}
