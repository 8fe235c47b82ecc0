//! Unread counts and paging in a channel with seq gaps, against a list of its seqs.

#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::wildcard_enum_match_arm,
    reason = "tests"
)]

use std::{cell::Cell, rc::Rc};

use futures::FutureExt as _;
use jindou_core::{
    model::{
        command_position::CommandPosition,
        content_epoch::next_epoch,
        message::SharedMessage,
        row::{Conversation, Summary, SummaryQuery},
        seq_gaps::SeqGaps,
    },
    request::{Reply, Request, Visibility},
};
use proptest::prelude::*;
use serde_json::{Value, json};

use super::tests::group;
use crate::testing::{Fixture, message};

/// Each message follows a gap of some size, often 0.
fn channel() -> impl Strategy<Value = (Vec<u64>, SeqGaps)> {
    let size = prop_oneof![4 => Just(0), 1 => 1..4u64, 1 => Just(10_000_000)];
    prop::collection::vec(size, 1..16).prop_map(|sizes| {
        let (mut seqs, mut ranges, mut last) = (Vec::new(), Vec::new(), 0);
        for size in sizes {
            ranges.extend((size > 0).then_some((last, last + size)));
            last += size + 1;
            seqs.push(last);
        }
        (seqs, SeqGaps::new(ranges).unwrap())
    })
}

/// A seq near a message's, and so often inside a gap.
fn position() -> impl Strategy<Value = (prop::sample::Index, i64)> {
    (any::<prop::sample::Index>(), -3..4i64)
}

fn at(seqs: &[u64], (index, distance): (prop::sample::Index, i64)) -> u64 {
    index.get(seqs).saturating_add_signed(distance).max(1)
}

fn read(
    seqs: &[u64],
    (first, last): (u64, u64),
    count_max: usize,
    from_start: bool,
) -> Vec<SharedMessage> {
    let mut all: Vec<_> = seqs.iter().filter(|seq| (first..=last).contains(seq)).collect();
    let count = all.len().min(count_max);
    let page = if from_start { all.drain(..count) } else { all.drain(all.len() - count..) };
    page.map(|seq| message(*seq, "g", 2).into()).collect()
}

/// A restored cluster in which `b` has a conversation with the channel.
fn fixture(seqs: Vec<u64>, gaps: SeqGaps) -> Fixture {
    let read_to = Rc::new(Cell::new(0));
    let fixture = Fixture::with_responder(move |_, request| match request {
        Request::Conversations { .. } => {
            let row = Conversation { read_to: read_to.get(), ..Conversation::default() };
            Reply::Conversations(vec![(group("g"), row)])
        }
        Request::ReadTo { seq, .. } => {
            read_to.set(*seq);
            Reply::Done
        }
        Request::LastSeq { .. } => Reply::LastSeq(seqs[seqs.len() - 1]),
        Request::Messages { first, last, count_max, from_start, .. } => {
            Reply::Messages(read(&seqs, (*first, *last), *count_max, *from_start))
        }
        Request::Summaries { items, .. } => {
            let summary = |query: &SummaryQuery| {
                let range = (query.after.saturating_add(1), u64::MAX);
                let mut recents = read(&seqs, range, query.count_max, false);
                recents.reverse();
                let (last_seq, gaps) = (seqs[seqs.len() - 1], gaps.clone());
                Summary { last_seq, recents, gaps, ..Summary::default() }
            };
            Reply::Summaries(items.iter().map(summary).collect()).pack(Visibility::default())
        }
        Request::Unread { .. } => Reply::Unread(None),
        Request::CacheUnread { .. } | Request::ChangeDevice(_) => Reply::Done,
        // The device has acknowledged pushes of the first two messages.
        Request::CommandPositions { .. } => {
            let position = CommandPosition::at(0).acknowledge(seqs[0]).acknowledge(seqs[1]);
            Reply::CommandPositions(vec![(group("g____cmd"), position)])
        }
        Request::Query(_) => super::tests::no_flags(),
        other => unreachable!("{other:?}"),
    });
    fixture.node.content_epoch.set(next_epoch(0, 0));
    fixture
}

fn post(fixture: &Fixture, path: &str, mut body: Value) -> Value {
    for (name, value) in [("uid", "b"), ("channel_id", "g")] {
        body[name] = value.into();
    }
    body["channel_type"] = 2.into();
    let (status, text) = fixture.post(path, &body.to_string());
    assert_eq!(status, 200, "{text}");
    serde_json::from_str(&text).unwrap()
}

fn seqs_of(messages: &Value) -> Vec<u64> {
    let messages = messages.as_array().into_iter().flatten();
    messages.map(|message| message["message_seq"].as_u64().unwrap()).collect()
}

#[test]
fn command_sync_continues_after_pushes_that_follow_a_gap() {
    let fixture = fixture(vec![901, 902, 903], SeqGaps::new(vec![(0, 900)]).unwrap());
    let list = post(&fixture, "/message/sync", json!({"device_id": "d", "limit": 2}));
    assert_eq!(seqs_of(&list), [903]);
    assert!(fixture.requests().iter().any(|(_, text)| text.contains("Skip")));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn unread_counts_skip_gaps((seqs, gaps) in channel(), seen in position(), left in 0..5usize) {
        let (fixture, seen) = (fixture(seqs.clone(), gaps), at(&seqs, seen));
        let seen_count = seqs.iter().filter(|seq| **seq <= seen).count();
        let left = left.min(seen_count);
        let path = if left == 0 { "/conversations/clearUnread" } else { "/conversations/setUnread" };
        post(&fixture, path, json!({"message_seq": seen, "unread": left}));
        let unread = seqs.len() - seen_count + left;
        let list = post(&fixture, "/conversation/sync", json!({"msg_count": 1}));
        prop_assert_eq!(&list[0]["unread"], &json!(unread));
        let newest = message(seqs[seqs.len() - 1], "g", 2);
        let total = fixture.api.unread_total(&"b".into(), Some(&newest)).now_or_never();
        prop_assert_eq!(total, Some(Some(unread as u64)));
    }

    #[test]
    fn sync_from_a_cached_seq_gets_every_later_message((seqs, gaps) in channel(), cached in position()) {
        let (fixture, cached) = (fixture(seqs.clone(), gaps), at(&seqs, cached));
        let body = json!({"msg_count": 50, "last_msg_seqs": format!("g:2:{cached}")});
        let list = post(&fixture, "/conversation/sync", body);
        let later: Vec<u64> = seqs.iter().rev().copied().filter(|seq| *seq > cached).collect();
        prop_assert_eq!(seqs_of(&list[0]["recents"]), later);
        prop_assert_eq!(fixture.requests().len(), 2, "a gap is not mistaken for a truncated reply");
    }

    #[test]
    fn pages_are_full_until_the_end(
        (seqs, gaps) in channel(), start in position(), limit in 1..6usize, is_up: bool,
    ) {
        let (fixture, start) = (fixture(seqs.clone(), gaps), at(&seqs, start));
        let body = json!({"start_message_seq": start, "limit": limit, "pull_mode": u8::from(is_up)});
        let page = post(&fixture, "/channel/messagesync", body);
        let range = if is_up { (start, u64::MAX) } else { (1, start) };
        let expected: Vec<u64> = read(&seqs, range, limit, is_up).iter().map(|m| m.seq).collect();
        prop_assert_eq!(&page["more"], &json!(u8::from(expected.len() == limit)));
        prop_assert_eq!(seqs_of(&page["messages"]), expected);
    }
}
