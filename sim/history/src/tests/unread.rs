//! Unread counts while sends continue.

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
