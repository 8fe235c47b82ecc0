//! Rejections under load, and `msg.offline` for members that never connect.

use super::*;

const REJECTED: Outcome = Outcome::Refused { reason: RATE_LIMITED };

/// Adds a rejected attempt of a message before all other attempts.
fn reject_first(history: &mut History, index: usize) {
    let attempt = history.attempts[index].clone();
    history.attempts.push(Attempt { sent: 1, place: 0, outcome: REJECTED, ..attempt });
}

#[test]
fn rejected_message_may_be_retried() {
    assert!(rules(clustered(), |h| reject_first(h, 3)).is_empty());
}

#[test]
fn rejected_message_must_not_appear() {
    assert_eq!(broken(|h| h.attempts[3].outcome = REJECTED), ["G5"]);
}

#[test]
fn rejected_message_must_not_appear_before_its_retry() {
    let early = broken(|h| {
        reject_first(h, 3);
        h.pushes[3].at = 39;
    });
    assert_eq!(early, ["G5"]);
}

#[test]
fn retry_after_rejection_keeps_its_written_order() {
    let overtaken = broken(|h| {
        reject_first(h, 2);
        h.attempts[2].place = 5;
    });
    assert_eq!(overtaken, ["G6"]);
}

#[test]
fn offline_events_name_exactly_the_members() {
    let reported = |ids: &[i64]| {
        broken(|h| {
            let uid = || "eve".to_owned();
            h.never_online.push(uid());
            // A member from the third message on.
            let (channel, answered) = (CHANNEL.to_owned(), Some(29));
            h.memberships.push(Membership { channel, uid: uid(), added: true, sent: 28, answered });
            let event = |id: &i64| Offline { uid: uid(), id: *id, at: id.abs_diff(100) * 10 + 6 };
            h.offline = ids.iter().map(event).collect();
        })
    };
    assert!(reported(&[103, 104]).is_empty());
    assert_eq!(reported(&[103]), ["webhook"]);
    assert_eq!(reported(&[102, 103, 104]), ["webhook"]);
}
