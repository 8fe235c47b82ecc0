//! Proptest strategies for this crate's tests.

use bytes::Bytes;
use jindou_core::model::{
    change::{HistoryState, MemberSummary, Policy, Revision},
    channel_info::{ChannelInfo, List},
    command_position::CommandPosition,
    id::{ChannelId, Name, RaftGroupId},
    message::{Message, flag},
    row::{
        Conversation, DedupeRecord, Device, MessageSelector, Read, Row, SummaryQuery, TimeIndexed,
        Timestamps,
    },
    stream::{
        EventDigest, SnapshotSource, StreamHead, StreamKey, StreamPart, Substream, SubstreamStatus,
    },
    webhook_event::{WebhookQueueHead, WebhookRow},
};
use proptest::{collection::vec, option, prelude::*, sample::select};

/// Frequently colliding names, random Unicode, and a maximum-length channel ID.
pub(crate) fn any_name() -> impl Strategy<Value = Name> {
    prop_oneof![
        4 => select(vec!["ann", "bob", "eve", "ann@bob", "bo"]).prop_map(Name::from),
        2 => "\\PC{0,12}".prop_map(Name::from),
        1 => Just(Name::from("长".repeat(1365))),
    ]
}

pub(crate) fn any_channel() -> impl Strategy<Value = ChannelId> {
    (any_name(), 1u8..4).prop_map(|(id, kind)| ChannelId { id, kind })
}

/// Client message numbers, some of which collide.
pub(crate) fn any_client_msg_no() -> impl Strategy<Value = Name> {
    prop_oneof![
        select(vec!["", "n1", "n2", "n3"]).prop_map(Name::from),
        "\\PC{0,40}".prop_map(Name::from),
    ]
}

pub(crate) fn any_info() -> impl Strategy<Value = ChannelInfo> {
    any::<[bool; 5]>().prop_map(|[large, ban, disband, send_ban, allow_stranger]| ChannelInfo {
        large,
        ban,
        disband,
        send_ban,
        allow_stranger,
    })
}

pub(crate) fn any_list() -> impl Strategy<Value = List> {
    select(vec![List::Members, List::Deny, List::Allow, List::Recipients])
}

fn any_revision() -> impl Strategy<Value = Box<Revision>> {
    (any::<(u64, i64, bool)>(), option::of(any_name())).prop_map(
        |((version, updated_ms, is_deleted), revoker)| {
            Box::new(Revision { version, updated_ms, revoker, is_deleted })
        },
    )
}

fn any_history_state() -> impl Strategy<Value = HistoryState> {
    let policy = any::<[u64; 2]>().prop_map(|[max_age, max_count]| Policy { max_age, max_count });
    (any::<(u64, bool, bool)>(), 0u64..20, option::of(policy), 0u64..3).prop_map(
        |((counter, has_user_views, has_gaps), floor, policy, version)| HistoryState {
            counter,
            floor,
            swept: floor / 2,
            policy,
            has_user_views,
            has_gaps,
            members: MemberSummary { version, count: version * floor },
        },
    )
}

pub(crate) fn any_message() -> impl Strategy<Value = Message> {
    let payload = prop_oneof![vec(any::<u8>(), 0..64), vec(any::<u8>(), 300..600)];
    (
        (any_channel(), 1u64..20, any::<i64>(), any::<i64>()),
        (any::<u8>(), any::<u8>(), any::<u32>(), payload),
        (any_name(), any_client_msg_no(), "\\PC{0,8}", "\\PC{0,8}"),
        option::weighted(0.2, any_revision()),
    )
        .prop_map(|(a, b, c, revision)| {
            let (channel, seq, id, timestamp) = a;
            let (flags, setting, expire, payload) = b;
            let (from, client_msg_no, topic, stream_no) = c;
            Message {
                id,
                seq,
                channel,
                from,
                client_msg_no,
                flags: flags & !flag::NO_PERSIST,
                setting,
                expire,
                timestamp,
                topic: topic.as_str().into(),
                stream_no: stream_no.as_str().into(),
                display_channel_id: None,
                revision,
                payload: Bytes::from(payload),
            }
        })
}

pub(crate) fn any_conversation() -> impl Strategy<Value = Conversation> {
    (any::<(u64, u64, i64, i64)>(), prop_oneof![Just(0), any::<u64>()]).prop_map(
        |((read_to, deleted_to, created_ms, updated_ms), fetched_to)| Conversation {
            read_to,
            deleted_to,
            created_ms,
            updated_ms,
            fetched_to,
        },
    )
}

fn any_position() -> impl Strategy<Value = CommandPosition> {
    any::<[u64; 4]>().prop_map(|[read_to, pushed_after, pushed_to, fetched_to]| CommandPosition {
        read_to,
        pushed_after,
        pushed_to,
        fetched_to,
    })
}

pub(crate) fn any_times() -> impl Strategy<Value = Timestamps> {
    any::<(i64, i64)>().prop_map(|(created_ns, updated_ms)| Timestamps { created_ns, updated_ms })
}

pub(crate) fn any_entity() -> impl Strategy<Value = TimeIndexed> {
    prop_oneof![
        any_channel().prop_map(TimeIndexed::Channel),
        any_name().prop_map(TimeIndexed::User),
        (any_name(), 0u8..3).prop_map(|(uid, flag)| TimeIndexed::Device(uid, flag)),
    ]
}

pub(crate) fn any_dedupe() -> impl Strategy<Value = Vec<DedupeRecord>> {
    let record = any::<(u128, i64, u64, i64)>()
        .prop_map(|(digest, id, seq, time_ms)| DedupeRecord { digest, id, seq, time_ms });
    vec(record, 0..5)
}

pub(crate) fn any_webhook_event() -> impl Strategy<Value = WebhookRow> {
    (any::<(u64, i64)>(), vec(any::<u8>(), 0..50))
        .prop_map(|((total, time_ms), event)| WebhookRow { total, time_ms, record: event.into() })
}

/// Any row that has one key.
pub(crate) fn any_row() -> impl Strategy<Value = Row> {
    let bytes = || vec(any::<u8>(), 0..50).prop_map(Bytes::from);
    prop_oneof![
        6 => any_message().prop_map(|message| Row::Message(message.into())),
        2 => (any_channel(), any_name(), any::<u64>())
            .prop_map(|(channel, uid, seq)| Row::Sent { channel, uid, seq }),
        2 => (any_channel(), any_info(), any_times())
            .prop_map(|(channel, info, times)| Row::Info { channel, info, times }),
        4 => (any_channel(), any_list(), any_name(), option::of(any::<i64>())).prop_map(
            |(channel, list, uid, added_ms)| Row::ListItem { channel, list, uid, added_ms }
        ),
        2 => (any_name(), 0u8..3, any::<u8>(), "\\PC{0,20}", any_times()).prop_map(
            |(uid, device_flag, level, token, times)| Row::Device {
                uid,
                device_flag,
                device: Device { level, token, times, ..Device::default() },
            }
        ),
        3 => (any_name(), any_channel(), option::of(any_conversation())).prop_map(
            |(uid, channel, conversation)| Row::Conversation { uid, channel, conversation }
        ),
        1 => (any_name(), any_name(), option::of(any::<i64>())).prop_map(
            |(uid, device_id, requested_ms)| Row::CommandDevice { uid, device_id, requested_ms }
        ),
        2 => (any_name(), any_name(), any_channel(), option::of(any_position())).prop_map(
            |(uid, device_id, channel, position)| {
                Row::CommandPosition { uid, device_id, channel, position }
            }
        ),
        2 => (0u64..20, option::of(any_dedupe()))
            .prop_map(|(index, records)| Row::Dedupe { index, records }),
        2 => (0u16..4, 0u64..20, option::of(bytes())).prop_map(|(target, index, changes)| {
            Row::Outbox { target: RaftGroupId(target), index, changes }
        }),
        1 => (0u16..4, any::<u64>())
            .prop_map(|(source, index)| Row::Received { source: RaftGroupId(source), index }),
        1 => ("[a-c]{1,2}", bytes()).prop_map(|(key, value)| Row::ClusterKey { key, value }),
        2 => (any_channel(), any_history_state())
            .prop_map(|(channel, state)| Row::HistoryState { channel, state }),
        2 => (any_channel(), vec(select(vec![0u8, 1, 255]), 1..3), option::of(bytes()))
            .prop_map(|(channel, key, value)| Row::Extra { channel, key: key.into(), value }),
        1 => (any_name(), 0u8..3)
            .prop_map(|(uid, device_flag)| Row::DeleteDevice { uid, device_flag }),
        1 => (any_entity(), 0i64..30)
            .prop_map(|(target, created_ns)| Row::DeleteTimeIndex { target, created_ns }),
        1 => bytes().prop_map(Row::Membership),
        3 => (any_stream(), any_stream_part())
            .prop_map(|(stream, part)| Row::Stream { stream, part }),
        2 => (any_entity(), 0i64..30)
            .prop_map(|(entity, created_ns)| Row::TimeIndex { target: entity, created_ns }),
        2 => (1u64..20, option::of(any_webhook_event()))
            .prop_map(|(number, row)| Row::Webhook { number, row }),
        1 => any::<[u64; 4]>().prop_map(|[first, next, total, removed]| {
            Row::WebhookQueueHead(WebhookQueueHead { first, next, total, removed })
        }),
    ]
}

fn any_selector() -> impl Strategy<Value = MessageSelector> {
    let number = || any_client_msg_no().prop_filter("empty", |number| !number.is_empty());
    prop_oneof![
        (0u64..25).prop_map(MessageSelector::Seq),
        any::<i64>().prop_map(MessageSelector::Id),
        number().prop_map(MessageSelector::Newest),
        number().prop_map(MessageSelector::Oldest),
    ]
}

pub(crate) fn any_read() -> impl Strategy<Value = Read> {
    let count = || prop_oneof![Just(usize::MAX), 0usize..5];
    let query = (any_channel(), 0u64..20, count()).prop_map(|(channel, after, count_max)| {
        SummaryQuery { channel, after, count_max, read_to: 0 }
    });
    prop_oneof![
        any_channel().prop_map(Read::Channel),
        any_name().prop_map(Read::User),
        vec(any_name(), 0..4).prop_map(Read::Users),
        (any_channel(), 0u64..20, 0u64..25, count(), any::<bool>()).prop_map(
            |(channel, first, last, count_max, from_start)| Read::Messages {
                channel,
                first,
                last,
                count_max,
                from_start,
            }
        ),
        (any_name(), vec(query, 0..4)).prop_map(|(uid, items)| Read::Summaries { uid, items }),
        (any_channel(), vec(any_selector(), 0..4))
            .prop_map(|(channel, selectors)| Read::Find { channel, selectors }),
        any_stream().prop_map(Read::Stream),
        vec(any_stream(), 0..3).prop_map(Read::Streams),
    ]
}

pub(crate) fn any_stream() -> impl Strategy<Value = StreamKey> {
    (any_channel(), any_name())
        .prop_map(|(channel, client_msg_no)| StreamKey { channel, client_msg_no })
}

pub(crate) fn any_stream_part() -> impl Strategy<Value = StreamPart> {
    let statuses = vec![
        SubstreamStatus::Open,
        SubstreamStatus::Closed,
        SubstreamStatus::Error,
        SubstreamStatus::Cancelled,
    ];
    let sources = vec![
        SnapshotSource::None,
        SnapshotSource::Text,
        SnapshotSource::Live,
        SnapshotSource::Stored,
    ];
    let head = (any_name(), any::<(i64, u64, u64, u64, i64)>(), any_channel(), 0i64..3).prop_map(
        |(from, (message_id, seq, version, size, claimed_ms), owner, updated_ms)| {
            StreamPart::Head(StreamHead {
                from,
                message_id,
                seq,
                version,
                size,
                claimed_ms,
                owner,
                updated_ms,
            })
        },
    );
    let substream = (
        (any_name(), select(statuses), select(sources), any_name(), any_name()),
        (any::<(u64, i64, u64, u32, u64, u64, u8)>(), any_name(), any_name()),
    )
        .prop_map(
            |((key, status, snapshot, event_id, event_type), (numbers, visibility, error))| {
                let (seq, occurred_ms, text_size, part_count, live_size, stored_size, end_reason) =
                    numbers;
                let substream = Substream {
                    status,
                    seq,
                    event_id,
                    event_type,
                    visibility,
                    occurred_ms,
                    snapshot,
                    text_size,
                    part_count,
                    live_size,
                    stored_size,
                    end_reason,
                    error,
                };
                StreamPart::Substream { key, substream }
            },
        );
    let event = any::<[u64; 2]>().prop_map(|[id, content]| EventDigest { id, content });
    let text = (any_name(), 0u32..5, vec(event, 0..4), "\\PC{0,40}")
        .prop_map(|(key, number, events, text)| StreamPart::Text { key, number, events, text });
    let content =
        (any_name(), any::<bool>(), vec(any::<u8>(), 0..50)).prop_map(|(key, is_live, json)| {
            StreamPart::Content { key, is_live, json: Bytes::from(json) }
        });
    prop_oneof![head, substream, text, content]
}
