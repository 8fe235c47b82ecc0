//! Nodes that fail silently, stop or join.

use super::*;

/// The rules that message 4 violates. Its attempts are (node, second); the last is acknowledged in
/// second `acked`, and the others end with `failure`.
fn sent(
    faults: &[Fault],
    attempts: &[(u16, u64)],
    failure: Outcome,
    acked: u64,
) -> Vec<&'static str> {
    let mut h = clustered();
    h.faults = faults.to_vec();
    late(&mut h, 3, attempts[0].1 * S, acked * S);
    h.pushes[2].at = acked * S;
    let last = h.attempts.pop().unwrap();
    for (connection, &(node, second)) in (9..).zip(attempts) {
        let sent = second * S;
        h.attempts.push(Attempt { node, connection, sent, outcome: failure, ..last.clone() });
    }
    h.attempts.last_mut().unwrap().outcome = last.outcome;
    rules_within(&h, &Limits::default())
}

#[test]
fn g13_limits_silent_failures_for_the_clients_of_other_nodes() {
    for kind in [Kind::Vanish, Kind::Pause] {
        let sent =
            |attempts, acked| sent(&[fault(kind, S, 20 * S)], attempts, Outcome::Unknown, acked);
        assert!(sent(&[(1, 2)], 5).is_empty());
        assert_eq!(sent(&[(1, 2)], 6), ["G13"]);
        assert_eq!(sent(&[(1, 2), (3, 4)], 6), ["G13"]);
        assert!(sent(&[(2, 2), (1, 7)], 8).is_empty());
        assert_eq!(sent(&[(2, 2), (1, 7)], 11), ["G13"]);
        assert_eq!(sent(&[(1, 2), (2, 6), (1, 9)], 10), ["G13"]);
        assert_eq!(sent(&[(2, 21)], 25), ["G13"]);
    }
}

#[test]
fn g13_allows_failures_only_on_the_stopping_node() {
    let fails_on =
        |node| sent(&[fault(Kind::Stop, S, 9 * S)], &[(node, 2), (3, 3)], Outcome::Unknown, 4);
    assert!(fails_on(2).is_empty());
    assert_eq!(fails_on(1), ["G13"]);
}

#[test]
fn g13_attributes_a_send_in_flight_to_the_fault_that_delays_it() {
    let first = Fault { nodes: vec![3], ..fault(Kind::Vanish, S, 5 * S) };
    let faults = [first, fault(Kind::Vanish, 10 * S, 20 * S)];
    assert!(sent(&faults, &[(2, 9), (1, 13)], Outcome::Unknown, 14).is_empty());
    assert_eq!(sent(&faults, &[(2, 6), (1, 13)], Outcome::Unknown, 14), ["G13"]);
}

#[test]
fn g13_allows_one_retry_of_a_send_that_was_in_flight() {
    let fails = |attempts| sent(&[fault(Kind::Stop, 2 * S, 3 * S)], attempts, Outcome::Unknown, 5);
    assert!(fails(&[(2, 1), (3, 4)]).is_empty());
    assert_eq!(fails(&[(2, 1), (2, 3), (3, 4)]), ["G13"]);
}

#[test]
fn g13_counts_retries_once_a_partition_is_three_seconds_past() {
    let after = |kind, end| {
        let faults = [fault(kind, S, end * S), fault(Kind::Stop, 6 * S, 8 * S)];
        sent(&faults, &[(2, 6), (2, 7), (3, 8)], Outcome::Unknown, 9)
    };
    assert!(after(Kind::Cut, 5).is_empty());
    assert_eq!([after(Kind::Cut, 2), after(Kind::Stop, 5)], [["G13"]; 2]);
}

#[test]
fn g13_allows_a_retry_for_each_shutdown() {
    let next = Fault { nodes: vec![3], ..fault(Kind::Stop, 5 * S, 7 * S) };
    let faults = [fault(Kind::Stop, 2 * S, 4 * S), next];
    let retried_at = |at| sent(&faults, &[(2, 2), (3, 3), (1, at)], Outcome::Unknown, 7);
    assert!(retried_at(6).is_empty());
    assert_eq!(retried_at(4), ["G13"]);
}

#[test]
fn g14_allows_no_failure_until_the_next_fault() {
    let faults = [fault(Kind::Join, 5 * S, 9 * S), fault(Kind::Cut, 20 * S, 22 * S)];
    let [error, shed] = [TRY_AGAIN, RATE_LIMITED].map(|reason| Outcome::Refused { reason });
    for failure in [Outcome::Unknown, error, shed] {
        let fails_at = |at| sent(&faults, &[(1, at), (1, at + 2)], failure, at + 3);
        assert_eq!([4, 6, 17].map(fails_at), [["G14"]; 3]);
        assert!(fails_at(19).is_empty());
    }
}

#[test]
fn g12_requires_responses_while_another_node_is_slow() {
    let silence = |node| {
        rules(clustered(), move |h| {
            h.faults[0].kind = Kind::Slow;
            h.silences.push(RequestTimeout {
                what: "SEND".to_owned(),
                node,
                from: 2 * S,
                to: 9 * S,
            });
        })
    };
    assert_eq!(silence(1), ["G12"]);
    assert!(silence(2).is_empty());
}
