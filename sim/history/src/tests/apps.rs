//! Checks of application-level behaviour: conversations, streams, webhooks and logouts.

use super::*;

#[test]
fn g4_reused_client_msg_no_with_new_payload_is_distinct() {
    let used = |payload: Vec<u8>| {
        broken(move |h| {
            let mut fifth = stored(5);
            (fifth.client_msg_no, fifth.payload) = ("no-4".to_owned(), payload.clone());
            let mut attempt = h.attempts[3].clone();
            (attempt.payload, attempt.place, attempt.sent) = (payload, 5, 50);
            attempt.outcome = Outcome::Acked { at: 55, id: 105, seq: Some(5) };
            h.attempts.push(attempt);
            h.reads[1].messages.push(fifth);
        })
    };
    assert!(used(vec![9]).is_empty());
    assert!(used(vec![4]).contains(&"G4"));
    let swallowed = broken(|h| {
        let mut attempt = h.attempts[3].clone();
        (attempt.payload, attempt.place, attempt.sent) = (vec![9], 5, 50);
        h.attempts.push(attempt);
    });
    assert_eq!(swallowed, ["G1"]);
}

/// After all messages are stored, Bob marks read or deletes up to `seen`, then observes `state`.
fn after(seen: Option<u32>, deletes: bool, state: Option<Counts>) -> Vec<&'static str> {
    rules(clustered(), move |h| {
        let (channel, uid) = (CHANNEL.to_owned(), "bob".to_owned());
        let (sent, answered) = (50 * S, Some(50 * S + 1));
        h.positions.push(Position { channel, uid, seen, deletes, sent, answered });
        h.conversations[0].state = state;
    })
}

fn unread(unread: u32) -> Option<Counts> {
    Some(Counts { last_seq: 4, read_seq: 4 - unread, unread })
}

#[test]
fn g10_partial_read_leaves_later_messages_unread() {
    assert!(after(Some(3), false, unread(1)).is_empty());
    assert_eq!(after(Some(3), false, unread(0)), ["G10"]);
    assert_eq!(after(Some(3), false, unread(4)), ["G10"]);
    assert!(after(None, false, unread(0)).is_empty());
}

#[test]
fn g10_delete_affects_only_its_range() {
    assert!(after(None, true, None).is_empty());
    assert_eq!(after(None, true, unread(0)), ["G10"]);
    assert!(after(Some(3), true, unread(1)).is_empty());
    assert_eq!(after(Some(3), true, None), ["G10"]);
    assert_eq!(after(Some(3), true, unread(4)), ["G10"]);
    assert_eq!(after(Some(3), false, None), ["G10"]);
}

#[test]
fn detects_misordered_conversation_list() {
    let place =
        |channel: &str, timestamp, id| ListEntry { channel: channel.to_owned(), timestamp, id };
    let given = |page_size, places: Vec<ListEntry>| {
        rules(clustered(), move |h| {
            let all = vec![place("new", 9, 7), place(CHANNEL, 9, 104), place("old", 3, 200)];
            let mut all = Listing { uid: "bob".to_owned(), page_size: None, places: all };
            all.places.sort_by_key(|place| std::cmp::Reverse((place.timestamp, place.id)));
            h.listings = vec![all, Listing { uid: "bob".to_owned(), page_size, places }];
        })
    };
    let (first, second) = (place(CHANNEL, 9, 104), place("new", 9, 7));
    assert!(given(Some(1), vec![first.clone()]).is_empty());
    assert!(given(Some(2), vec![first.clone(), second.clone()]).is_empty());
    assert_eq!(given(Some(1), vec![second.clone()]), ["list"]);
    assert_eq!(given(None, vec![second, first]), ["list"]);
    assert_eq!(given(None, vec![place(CHANNEL, 9, 103)]), ["list"]);
}

fn event(words: StreamOp, tries: u32) -> Append {
    Append { words, tries, is_answered: true }
}

fn delta(word: &str, tries: u32) -> Append {
    event(StreamOp::Delta(word.to_owned()), tries)
}

/// Whether `text` is a valid result of these events.
fn reads(appends: &[Append], ids_differ: bool, text: &str) -> bool {
    let mut appends = appends.to_vec();
    appends.insert(0, event(StreamOp::Open, 1));
    let seen = vec![StreamSeen { node: 1, text: text.to_owned(), is_closed: false }];
    let (channel, client_msg_no) = (CHANNEL.to_owned(), "s".to_owned());
    let stream = Stream { channel, client_msg_no, ids_differ, appends, seen };
    rules(clustered(), |h| h.streams.push(stream)).is_empty()
}

#[test]
fn stream_contains_all_deltas_in_order() {
    let all = [delta("a", 1), delta("b", 1), delta("b", 1), delta("c", 1)];
    assert!(reads(&all, false, "a b b c "));
    for wrong in ["a b c", "a b b", "b a b c", "a b b c c", ""] {
        assert!(!reads(&all, false, wrong), "{wrong}");
    }
}

#[test]
fn retried_delta_may_repeat_unless_ids_are_unique() {
    let all = [delta("a", 1), delta("b", 2), delta("c", 1)];
    assert!(reads(&all, false, "a b b c") && reads(&all, false, "a b c"));
    assert!(!reads(&all, true, "a b b c") && reads(&all, true, "a b c"));
    // The first attempt arrived after the next delta.
    assert!(reads(&all, true, "a b c b"));
    assert!(!reads(&all, true, "a b c b b"));
}

#[test]
fn snapshot_replaces_earlier_deltas() {
    let snapshot = |tries| event(StreamOp::Snapshot("ab".to_owned()), tries);
    let all = [delta("a", 1), delta("b", 1), snapshot(1), delta("c", 1)];
    assert!(reads(&all, true, "ab c"));
    assert!(!reads(&all, true, "a b c") && !reads(&all, true, "ab") && !reads(&all, true, "c"));
    assert!(
        reads(&[delta("a", 1), snapshot(2), delta("c", 1)], true, "ab"),
        "a delayed duplicate snapshot is valid"
    );
}

#[test]
fn detects_ignored_stream_close() {
    assert!(!reads(&[delta("a", 1), event(StreamOp::Close, 1)], true, "a"));
}

#[test]
fn detects_wrong_final_status() {
    let reported = |statuses: &[(&str, u8, bool)]| {
        let status = |(uid, device_flag, is_online): &(&str, u8, bool)| Status {
            uid: (*uid).to_owned(),
            device_flag: *device_flag,
            is_online: *is_online,
        };
        rules(clustered(), |h| h.statuses = statuses.iter().map(status).collect())
    };
    assert!(reported(&[("bob", 0, true), ("cid", 7, true), ("cid", 7, false)]).is_empty());
    assert!(reported(&[("bob", 0, true), ("bob", 1, true), ("bob", 1, false)]).is_empty());
    assert_eq!(reported(&[("bob", 0, true), ("cid", 7, true)]), ["webhook"]);
    assert_eq!(reported(&[("bob", 0, true), ("bob", 0, false)]), ["webhook"]);
}

#[test]
fn detects_session_surviving_logout() {
    let logged_out = |sent, answered| {
        rules(clustered(), move |h| {
            h.logouts.push(Logout { uid: "bob".to_owned(), sent, answered });
        })
    };
    assert_eq!(logged_out(40 * S, Some(40 * S + 1)), ["logout"]);
    assert!(logged_out(40 * S, None).is_empty());
    // Before he connected, and while a node was down.
    assert!(logged_out(13, Some(40 * S)).is_empty() && logged_out(15 * S, Some(16 * S)).is_empty());
}

#[test]
fn detects_missing_offline_event_for_unacked_message() {
    let lost = |at, reported: &[i64], back: Option<u64>| {
        let offline = |id: &i64| Offline { uid: "bob".to_owned(), id: *id, at };
        let offline = reported.iter().map(offline).collect();
        rules(clustered(), move |h| {
            let first = h.sessions[0].clone();
            h.sessions.extend(back.map(|open| Session { connection: 10, open, ..first }));
            let (uid, ids) = ("bob".to_owned(), vec![103, 104]);
            h.unacked.push(Unacked { uid, connection: 9, at, ids });
            h.offline = offline;
        })
    };
    assert!(lost(40 * S, &[104, 103], None).is_empty());
    assert_eq!(lost(40 * S, &[103], None), ["webhook"]);
    assert!(lost(25 * S, &[], None).is_empty(), "a recent fault is exempt");
    assert!(lost(40 * S, &[], Some(40 * S + 1)).is_empty(), "an immediate reconnect is exempt");
    assert_eq!(lost(40 * S, &[], Some(43 * S)), ["webhook"]);
}
