//! The order of retried sends.

use super::*;

/// Each list is the seqs of the messages that one connection wrote. No attempt has a response.
fn written(connections: &[&[u32]]) -> History {
    let message =
        |seq: u32| Stored { seq, id: seq.into(), client_msg_no: seq.to_string(), ..stored(1) };
    let template = Attempt { outcome: Outcome::Unknown, ..good().attempts.remove(0) };
    let mut attempts = Vec::new();
    for (connection, seqs) in (0..).zip(connections) {
        for (place, seq) in (0..).zip(*seqs) {
            attempts.push(Attempt {
                client_msg_no: seq.to_string(),
                connection,
                place,
                ..template.clone()
            });
        }
    }
    let messages = (1..=connections.concat().into_iter().max().unwrap()).map(message).collect();
    History { attempts, reads: vec![Read { messages, ..read(100, 0) }], ..History::default() }
}

fn is_explained(connections: &[&[u32]]) -> bool {
    let rules = rules(written(connections), |_| {});
    assert!(rules.iter().all(|rule| *rule == "G6"), "{rules:?}");
    rules.is_empty()
}

#[test]
fn g6_needs_one_consistent_choice_of_attempts() {
    assert!(is_explained(&[&[2, 1, 2]]));
    assert!(!is_explained(&[&[2, 2, 1]]));
    assert!(is_explained(&[&[2, 1], &[2, 1]]));
    // Each pair has an explanation, but all three have none.
    assert!(!is_explained(&[&[3, 2, 1], &[3, 2, 1]]));
    // Only the second attempt of 1 leaves a choice for 3.
    assert!(is_explained(&[&[2, 3, 1], &[2, 1]]));
}

#[test]
fn g6_ignores_attempts_that_cannot_have_been_stored() {
    let retried = || written(&[&[2, 1, 2]]);
    assert_eq!(
        rules(retried(), |h| h.attempts[2].outcome = Outcome::Refused { reason: 3 }),
        ["G6"]
    );
    // The retry of 1 follows the acknowledgement of 2.
    let late = |sent| {
        rules(written(&[&[2, 1], &[1]]), move |h| {
            h.attempts[0].outcome = Outcome::Acked { at: 20, id: 2, seq: Some(2) };
            h.attempts[2].sent = sent;
        })
    };
    assert!(late(19).is_empty());
    assert_eq!(late(21), ["G6"]);
}

#[test]
fn g6_search_handles_many_ambiguous_retries() {
    let swapped = Vec::from_iter((0..10_000).map(|index| (index ^ 1) + 1));
    assert!(is_explained(&[&swapped, &swapped, &swapped]));
}
