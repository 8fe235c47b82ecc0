//! Unread counts and read positions while sends continue.

use super::*;

#[test]
fn g10_checks_counts_before_the_cluster_settles() {
    // Message 2 is acknowledged, and 3 is in flight.
    let seen = |last_seq, unread| {
        rules(clustered(), move |h| {
            let state = Some(Counts { last_seq, read_seq: 0, unread });
            let last = h.conversations[0].clone();
            h.conversations.push(Conversation {
                start: 31,
                end: 32,
                settled: false,
                state,
                ..last
            });
        })
    };
    assert!(seen(2, 2).is_empty() && seen(3, 3).is_empty());
    assert_eq!([seen(1, 1), seen(4, 4), seen(3, 2)], [["G10"]; 3]);
}

/// Bob's conversation while the channel has two messages.
fn seen_at(start: u64, read_seq: u32) -> Conversation {
    let state = Some(Counts { last_seq: 2, read_seq, unread: 2 - read_seq });
    Conversation { start, end: start, settled: false, state, ..clustered().conversations.remove(0) }
}

#[test]
fn g10_applies_a_read_mark_between_its_request_and_response() {
    let seen = |start, read_seq| {
        rules(clustered(), move |h| {
            let (channel, uid, answered) = (CHANNEL.to_owned(), "bob".to_owned(), Some(29));
            h.positions.push(Position {
                channel,
                uid,
                seen: None,
                deletes: false,
                sent: 27,
                answered,
            });
            h.conversations = vec![seen_at(start, read_seq)];
        })
    };
    assert_eq!([seen(26, 2), seen(30, 0)], [["G10"]; 2]);
    assert!([seen(26, 0), seen(28, 0), seen(28, 2), seen(30, 2)].iter().all(Vec::is_empty));
}

#[test]
fn g10_read_position_moves_back_only_after_a_removal() {
    let is_reported = |changes: &[(bool, u64)], read_seq| {
        let mut h = clustered();
        h.memberships.extend(changes.iter().map(|&(added, sent)| member("bob", added, sent)));
        h.conversations = vec![seen_at(26, 2), seen_at(34, read_seq)];
        // Wrong counts violate G10 too.
        check(&h).iter().any(|violation| violation.text.contains("had read 2"))
    };
    assert!(is_reported(&[], 1) && !is_reported(&[], 2));
    assert!(is_reported(&[(true, 28)], 1) && !is_reported(&[(true, 28)], 2));
    assert!(!is_reported(&[(false, 28), (true, 31)], 1));
    assert!(is_reported(&[(false, 50)], 1));
}
