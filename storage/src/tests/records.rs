//! The record format of backups.

use std::{collections::BTreeSet, fs, sync::Arc};

use jindou_core::model::{
    change::{HistoryState, Policy, Revision},
    channel_info::{ChannelInfo, List},
    command_position::CommandPosition,
    id::{ChannelId, RaftGroupId},
    message::Message,
    row::{Conversation, DedupeRecord, Device, Row, TimeIndexed, Timestamps},
    stream::{
        EventDigest, SnapshotSource, StreamHead, StreamKey, StreamPart, Substream, SubstreamStatus,
    },
    webhook_event::{WebhookQueueHead, WebhookRow},
};
use proptest::{prelude::*, sample::Index};

use crate::{
    backup::record::{decode, encode},
    fuzzing,
    keyspace::Table,
    strategies::{any_channel, any_message, any_row, any_stream},
};

/// Released lines never change.
const FIXTURE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/backup-records-1.tsv");
const TIMES: Timestamps = Timestamps { created_ns: 21, updated_ms: 22 };

fn channel() -> ChannelId {
    ChannelId::new("群", 2)
}

fn message(revision: Option<Revision>) -> Arc<Message> {
    Arc::new(Message {
        id: 1,
        seq: 2,
        channel: channel(),
        from: "from".into(),
        client_msg_no: "no".into(),
        flags: 6,
        setting: 3,
        expire: 4,
        timestamp: 5,
        topic: "topic".into(),
        stream_no: "stream".into(),
        display_channel_id: None,
        revision: revision.map(Box::new),
        payload: "payload".into(),
    })
}

fn channel_rows() -> Vec<Row> {
    let deleted = Revision { version: 7, updated_ms: 8, revoker: None, is_deleted: true };
    let recalled = Revision { revoker: Some("u".into()), is_deleted: false, ..deleted };
    let state = HistoryState {
        counter: 3,
        floor: 2,
        swept: 1,
        has_user_views: true,
        ..HistoryState::default()
    };
    let policy = Some(Policy { max_age: 4, max_count: 5 });
    let limited = HistoryState { policy, has_user_views: false, ..state };
    let item =
        |list, added_ms| Row::ListItem { channel: channel(), list, uid: "u".into(), added_ms };
    let mut rows = vec![
        Row::Message(message(None)),
        Row::Message(message(Some(deleted))),
        Row::ReplaceMessage(message(Some(recalled))),
        Row::DeleteMessages { channel: channel(), after: 1, through: 2 },
        Row::Sent { channel: channel(), uid: "u".into(), seq: 1 },
        Row::HistoryState { channel: channel(), state },
        Row::HistoryState { channel: channel(), state: limited },
        Row::HistoryState { channel: channel(), state: HistoryState { has_gaps: true, ..state } },
        Row::Extra { channel: channel(), key: "k".into(), value: Some("v".into()) },
        Row::Extra { channel: channel(), key: "k".into(), value: None },
        item(List::Members, Some(1)),
        item(List::Deny, Some(1)),
        item(List::Allow, Some(1)),
        item(List::Recipients, None),
    ];
    rows.extend((0..5).map(|set| {
        let [large, ban, disband, send_ban, allow_stranger] = [0, 1, 2, 3, 4].map(|at| at == set);
        let info = ChannelInfo { large, ban, disband, send_ban, allow_stranger };
        Row::Info { channel: channel(), info, times: TIMES }
    }));
    rows
}

fn user_rows() -> Vec<Row> {
    let read =
        Conversation { read_to: 1, deleted_to: 2, created_ms: 3, updated_ms: 4, fetched_to: 0 };
    let conversation =
        |conversation| Row::Conversation { uid: "u".into(), channel: channel(), conversation };
    let registration =
        |requested_ms| Row::CommandDevice { uid: "u".into(), device_id: "d".into(), requested_ms };
    let cursor = |position| Row::CommandPosition {
        uid: "u".into(),
        device_id: "d".into(),
        channel: channel(),
        position,
    };
    let device = Device { level: 1, token: "token".into(), times: TIMES, ..Device::default() };
    vec![
        Row::Device { uid: "u".into(), device_flag: 2, device },
        Row::DeleteDevice { uid: "u".into(), device_flag: 2 },
        conversation(Some(read)),
        conversation(Some(Conversation { fetched_to: Conversation::LEFT, ..read })),
        conversation(None),
        registration(Some(1)),
        registration(None),
        cursor(Some(CommandPosition { read_to: 1, pushed_after: 2, pushed_to: 3, fetched_to: 4 })),
        cursor(None),
    ]
}

fn group_rows() -> Vec<Row> {
    let records = Some(vec![DedupeRecord { digest: 2, id: 3, seq: 4, time_ms: 5 }]);
    let event = WebhookRow { total: 2, time_ms: 3, record: "event".into() };
    vec![
        Row::Dedupe { index: 1, records },
        Row::Dedupe { index: 1, records: None },
        Row::Outbox { target: RaftGroupId(1), index: 2, changes: Some("changes".into()) },
        Row::Outbox { target: RaftGroupId(1), index: 2, changes: None },
        Row::Received { source: RaftGroupId(1), index: 2 },
        Row::ClusterKey { key: "k".into(), value: "v".into() },
        Row::DeleteClusterKey { key: "k".into() },
        Row::TimeIndex { target: TimeIndexed::Channel(channel()), created_ns: 1 },
        Row::TimeIndex { target: TimeIndexed::User("u".into()), created_ns: 1 },
        Row::DeleteTimeIndex { target: TimeIndexed::Device("u".into(), 2), created_ns: 1 },
        Row::Webhook { number: 1, row: Some(event) },
        Row::Webhook { number: 1, row: None },
        Row::WebhookQueueHead(WebhookQueueHead { first: 1, next: 2, total: 3, removed: 4 }),
    ]
}

fn stream_rows() -> Vec<Row> {
    let stream = || StreamKey { channel: channel(), client_msg_no: "no".into() };
    let substream = |status, snapshot| StreamPart::Substream {
        key: "k".into(),
        substream: Substream {
            status,
            seq: 1,
            event_id: "id".into(),
            event_type: "type".into(),
            visibility: "public".into(),
            occurred_ms: 2,
            snapshot,
            text_size: 3,
            part_count: 4,
            live_size: 5,
            stored_size: 6,
            end_reason: 7,
            error: "error".into(),
        },
    };
    let (from, owner, events) = ("u".into(), channel(), vec![EventDigest { id: 2, content: 3 }]);
    let head = StreamHead {
        from,
        message_id: 1,
        seq: 2,
        version: 3,
        size: 4,
        claimed_ms: 5,
        owner,
        updated_ms: 0,
    };
    let parts = [
        StreamPart::Head(head),
        substream(SubstreamStatus::Open, SnapshotSource::Stored),
        substream(SubstreamStatus::Closed, SnapshotSource::Live),
        substream(SubstreamStatus::Error, SnapshotSource::Text),
        substream(SubstreamStatus::Cancelled, SnapshotSource::None),
        StreamPart::Text { key: "k".into(), number: 1, events, text: "text".into() },
        StreamPart::Content { key: "k".into(), is_live: true, json: "{}".into() },
    ];
    let rows = parts.into_iter().map(|part| Row::Stream { stream: stream(), part });
    rows.chain([Row::DeleteStream(stream())]).collect()
}

#[test]
fn version_1_is_frozen() {
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let (mut lines, mut kinds) = (String::new(), BTreeSet::new());
    for row in [channel_rows(), user_rows(), group_rows(), stream_rows()].concat() {
        let (text, (key, value)) = (format!("{row:?}"), encode(&row).unwrap().unwrap());
        assert_eq!(format!("{:?}", decode(&key, value.as_deref()).unwrap()), text);
        let name = text.split([' ', '(']).next().unwrap();
        lines += &format!("{name}\t{}\t{}\n", hex(&key), value.as_deref().map_or("-".into(), hex));
        kinds.insert(key[0]);
    }
    assert_eq!(
        Table::ALL.map(|table| kinds.contains(&table.code())),
        Table::ALL.map(Table::is_backed_up)
    );
    assert!(
        lines == fs::read_to_string(FIXTURE).unwrap(),
        "records differ from {FIXTURE}:\n{lines}"
    );
}

#[test]
fn raft_state_runs_and_impossible_deletions_are_rejected() {
    let (message, value) = encode(&Row::Message(message(None))).unwrap().unwrap();
    let value = value.unwrap();
    let run = [&[2, 0, u8::try_from(value.len()).unwrap()][..], &value].concat();
    let rejects =
        |key: &[u8], value: Option<&[u8]>| assert!(decode(key, value).is_err(), "{key:?}");
    rejects(&[], None);
    rejects(&[99], Some(&[1]));
    rejects(&[Table::Applied.code(), 1], Some(&[1]));
    rejects(&message, Some(&run));
    rejects(&message, None);
    rejects(&[Table::WebhookEvent.code(), 0, 0, 0, 0, 0, 0, 0, 0], None);
    rejects(&[Table::History.code(), 2, 0, 1, b'g'], None);
}

fn any_change() -> impl Strategy<Value = Row> {
    prop_oneof![
        20 => any_row().boxed(),
        1 => any_message().prop_map(|new| Row::ReplaceMessage(new.into())),
        1 => (any_channel(), any::<[u64; 2]>())
            .prop_map(|(channel, [after, through])| Row::DeleteMessages { channel, after, through }),
        1 => any_stream().prop_map(Row::DeleteStream),
        1 => any::<String>().prop_map(|key| Row::DeleteClusterKey { key }),
    ]
}

proptest! {
    #[test]
    fn rows_round_trip_and_mutations_never_panic(row in any_change(), place: Index, change: u8) {
        let record = encode(&row).unwrap();
        prop_assert_eq!(record.is_none(), matches!(row, Row::Membership(_)));
        if let Some((mut key, value)) = record {
            let decoded = decode(&key, value.as_deref()).unwrap();
            prop_assert_eq!(format!("{decoded:?}"), format!("{row:?}"));
            let mut value = value.unwrap_or_default();
            let at = place.index(key.len() + value.len());
            *key.iter_mut().chain(&mut value).nth(at).unwrap() ^= change;
            fuzzing::row(&key, &value);
        }
    }
}
