//! Tests the checker with valid histories and with mutations that violate each rule.

mod access;
mod apps;
mod availability;
mod changes;
mod delivery;
mod erasure;
mod forced_recovery;
mod overload;
mod room;
mod send_order;
mod unread;

use super::*;

const CHANNEL: &str = "g";

fn stored(seq: u32) -> Stored {
    Stored {
        seq,
        id: 100 + i64::from(seq),
        from: "ann".to_owned(),
        client_msg_no: format!("no-{seq}"),
        payload: vec![u8::try_from(seq).unwrap()],
    }
}

/// Ann sends messages 1 to 4, one after the other on one connection; Bob reads all of them.
fn good() -> History {
    let attempts = (1..=4).map(|seq| {
        let message = stored(seq);
        Attempt {
            channel: CHANNEL.to_owned(),
            sender: message.from,
            client_msg_no: message.client_msg_no,
            payload: message.payload,
            node: 1,
            connection: 1,
            place: seq.into(),
            wanted: u64::from(seq) * 10,
            sent: u64::from(seq) * 10,
            outcome: Outcome::Acked { at: u64::from(seq) * 10 + 5, id: message.id, seq: Some(seq) },
        }
    });
    let push = |seq| Push {
        uid: "bob".to_owned(),
        channel: CHANNEL.to_owned(),
        connection: 2,
        at: u64::from(seq) * 10 + 6,
        message: stored(seq),
    };
    History {
        attempts: attempts.collect(),
        reads: vec![read(22, 2), read(100, 4)],
        pushes: (1..=4).map(push).collect(),
        ..History::default()
    }
}

fn read(start: u64, count: u32) -> Read {
    Read {
        channel: CHANNEL.to_owned(),
        reader: "bob".to_owned(),
        start,
        end: start + 1,
        from: 1,
        settled: true,
        messages: (1..=count).map(stored).collect(),
    }
}

/// The rules violated after applying `change` to a valid history.
fn broken(change: impl FnOnce(&mut History)) -> Vec<&'static str> {
    rules(good(), change)
}

fn rules(mut history: History, change: impl FnOnce(&mut History)) -> Vec<&'static str> {
    change(&mut history);
    rules_within(&history, &Limits::default())
}

fn rules_within(history: &History, limits: &Limits) -> Vec<&'static str> {
    let mut rules: Vec<_> = check_within(history, limits).into_iter().map(|v| v.rule).collect();
    rules.dedup();
    rules
}

#[test]
fn valid_history_passes() {
    assert_eq!(check(&good()), []);
}

#[test]
fn unknown_attempt_may_be_stored_or_lost() {
    assert!(broken(|h| h.attempts[3].outcome = Outcome::Unknown).is_empty());
    let lost = broken(|h| {
        h.attempts[3].outcome = Outcome::Unknown;
        h.reads[1].messages.pop();
        h.pushes.pop();
    });
    assert!(lost.is_empty());
}

#[test]
fn g1_detects_lost_message() {
    let lost = broken(|h| {
        h.reads[1].messages.pop();
    });
    assert!(lost.contains(&"G1"), "{lost:?}");
}

#[test]
fn g1_detects_changed_seq_or_id() {
    let moved = broken(|h| {
        h.attempts[3].outcome = Outcome::Acked { at: 45, id: 104, seq: Some(5) };
    });
    assert!(moved.contains(&"G1"), "{moved:?}");
    let renamed = broken(|h| {
        h.attempts[3].outcome = Outcome::Acked { at: 45, id: 999, seq: Some(4) };
    });
    assert_eq!(renamed, ["G1"]);
}

#[test]
fn g2_detects_gap() {
    let gap = broken(|h| {
        h.attempts[1].outcome = Outcome::Unknown;
        h.reads[0].messages.pop();
        h.reads[1].messages.remove(1);
    });
    assert!(gap.contains(&"G2"), "{gap:?}");
}

#[test]
fn g2_detects_conflicting_payloads() {
    let two = broken(|h| h.pushes[2].message.payload = b"other".to_vec());
    assert!(two.contains(&"G2"), "{two:?}");
}

#[test]
fn g3_detects_conflicting_ids() {
    assert_eq!(broken(|h| h.pushes[2].message.id = 7), ["G3"]);
}

#[test]
fn g4_detects_duplicate() {
    let twice = broken(|h| {
        let mut again = stored(5);
        again.client_msg_no = "no-4".to_owned();
        again.payload = vec![4];
        h.reads[1].messages.push(again);
    });
    assert_eq!(twice, ["G4"]);
}

#[test]
fn g4_detects_retry_with_new_id() {
    let repeat = |id| {
        broken(move |h| {
            let mut again = h.attempts[3].clone();
            (again.connection, again.place, again.sent) = (3, 0, 60);
            again.outcome = Outcome::Acked { at: 65, id, seq: None };
            h.attempts.push(again);
        })
    };
    assert!(repeat(104).is_empty());
    assert!(repeat(105).contains(&"G4"));
}

#[test]
fn g5_detects_phantom_message() {
    let phantom = broken(|h| h.reads[1].messages.push(stored(5)));
    assert_eq!(phantom, ["G5"]);
}

#[test]
fn g5_detects_stored_rejected_message() {
    let rejected = broken(|h| h.attempts[3].outcome = Outcome::Refused { reason: 3 });
    assert_eq!(rejected, ["G5"]);
}

#[test]
fn g6_detects_real_time_order_violation() {
    let late = broken(|h| {
        // Message 3, from another connection, is sent after 4 was acknowledged.
        (h.attempts[2].connection, h.attempts[2].sent) = (9, 50);
        h.attempts[2].outcome = Outcome::Acked { at: 55, id: 103, seq: Some(3) };
    });
    assert_eq!(late, ["G6"]);
}

#[test]
fn g6_detects_reordered_sends() {
    let swapped = broken(|h| {
        // All are concurrent, so only the write order constrains them.
        for attempt in &mut h.attempts {
            attempt.sent = 10;
        }
        (h.attempts[1].place, h.attempts[2].place) = (3, 2);
    });
    assert_eq!(swapped, ["G6"]);
}

#[test]
fn g6_detects_reordered_push_but_allows_retransmission() {
    assert_eq!(broken(|h| h.pushes.swap(1, 2)), ["G6"]);
    let repeated = broken(|h| {
        let again = h.pushes[1].clone();
        h.pushes.push(again);
    });
    assert!(repeated.is_empty());
}

#[test]
fn g7_detects_stale_read() {
    let stale = broken(|h| {
        h.reads[0].start = 38;
        h.reads[0].end = 39;
    });
    assert_eq!(stale, ["G7"]);
}

#[test]
fn g7_detects_read_older_than_push() {
    let behind = broken(|h| {
        h.attempts[1].outcome = Outcome::Unknown;
        h.reads.insert(0, read(30, 1));
    });
    assert_eq!(behind, ["G7"]);
}

#[test]
fn g7_detects_non_monotonic_reads() {
    let back = broken(|h| {
        h.attempts[3].outcome = Outcome::Unknown;
        h.reads.insert(1, read(50, 4));
        h.reads[2] = read(100, 3);
        h.reads[2].settled = false;
        h.pushes.pop();
    });
    assert_eq!(back, ["G7"]);
}

/// Seconds.
const S: u64 = 1_000_000_000;

fn member(uid: &str, added: bool, sent: u64) -> Membership {
    let answered = Some(sent + 1);
    Membership { channel: CHANNEL.to_owned(), uid: uid.to_owned(), added, sent, answered }
}

/// Extends the valid history with members, sessions, faults and a settled end. Bob syncs once.
fn clustered() -> History {
    let mut history = good();
    // Message 1 comes by the sync after his reconnect, the others by push.
    history.pushes.remove(0);
    history.reads[0] = read(15, 1);
    (history.reads[0].settled, history.reads[1].start) = (false, 60 * S);
    history.reads[1].end = 60 * S + 1;
    history.memberships = vec![member("ann", true, 0), member("bob", true, 0)];
    history.sessions = vec![Session {
        uid: "bob".to_owned(),
        connection: 2,
        node: 1,
        open: 14,
        login_time: 0,
        closed: None,
    }];
    let counts = Counts { last_seq: 4, read_seq: 0, unread: 4 };
    history.conversations = vec![Conversation {
        channel: CHANNEL.to_owned(),
        uid: "bob".to_owned(),
        start: 61 * S,
        end: 61 * S + 1,
        settled: true,
        state: Some(counts),
    }];
    history.presences = vec![Presence {
        node: 3,
        start: 55 * S,
        end: 55 * S + 1,
        asked: vec!["bob".to_owned(), "cid".to_owned()],
        online: vec!["bob".to_owned()],
    }];
    history.faults = vec![fault(Kind::Kill, S, 20 * S)];
    history.settled = 50 * S;
    history
}

fn fault(kind: Kind, start: u64, end: u64) -> Fault {
    Fault { kind, nodes: vec![2], start, end, quorum: true }
}

/// Makes the attempt at index `place` the only pending one from `sent` to `acked`.
fn late(history: &mut History, place: usize, sent: u64, acked: u64) {
    let attempt = &mut history.attempts[place];
    (attempt.wanted, attempt.sent) = (sent, sent);
    if let Outcome::Acked { at, .. } = &mut attempt.outcome {
        *at = acked;
    }
}

#[test]
fn valid_cluster_history_passes() {
    assert_eq!(check(&clustered()), []);
}

#[test]
fn g5_allows_stored_message_after_retryable_error() {
    let maybe = broken(|h| h.attempts[3].outcome = Outcome::Refused { reason: TRY_AGAIN });
    assert!(maybe.is_empty());
}

#[test]
fn g8_detects_missing_push() {
    let lost = rules(clustered(), |h| {
        h.pushes.pop();
    });
    assert_eq!(lost, ["G8"]);
    // Known from a read, and yet not pushed.
    let read_only = rules(clustered(), |h| {
        h.pushes.pop();
        let mut all = read(48, 4);
        all.settled = false;
        h.reads.push(all);
    });
    assert_eq!(read_only, ["G8"]);
}

#[test]
fn g8_detects_gap_on_closed_connection() {
    let gap = rules(clustered(), |h| {
        h.sessions[0].closed = Some(49);
        h.presences.clear();
        h.pushes.remove(1);
        let mut all = read(48, 4);
        all.settled = false;
        h.reads.push(all);
    });
    assert_eq!(gap, ["G8"]);
}

#[test]
fn g8_detects_gap_between_sync_and_push() {
    let gap = rules(clustered(), |h| {
        h.reads.remove(0);
    });
    assert_eq!(gap, ["G8"]);
}

#[test]
fn g8_exempts_non_members() {
    let removed = rules(clustered(), |h| {
        h.pushes.pop();
        h.memberships.push(member("bob", false, 38));
        h.conversations.clear();
    });
    assert!(removed.is_empty());
}

#[test]
fn g9_detects_conversation_of_removed_member() {
    let left = rules(clustered(), |h| h.memberships.push(member("bob", false, 58 * S)));
    assert_eq!(left, ["G9"]);
}

#[test]
fn g9_detects_push_to_removed_member() {
    let after = |sent: u64| {
        rules(clustered(), move |h| {
            h.memberships.push(member("bob", false, sent));
            h.conversations.clear();
        })
    };
    assert_eq!(after(35), ["G9"]);
    // Sent before the removal was acknowledged, so either outcome is valid.
    assert!(after(40).is_empty());
    let added_again = rules(clustered(), |h| {
        h.memberships.push(member("bob", false, 35));
        h.memberships.push(member("bob", true, 38));
        h.conversations.clear();
    });
    assert!(added_again.is_empty());
}

#[test]
fn g10_detects_wrong_count_or_missing_conversation() {
    let counts = |last_seq, read_seq, unread| Some(Counts { last_seq, read_seq, unread });
    let with = |state| rules(clustered(), move |h| h.conversations[0].state = state);
    assert_eq!(with(counts(4, 0, 3)), ["G10"]);
    assert_eq!(with(counts(3, 0, 3)), ["G10"]);
    assert_eq!(with(None), ["G10"]);
}

#[test]
fn g10_unread_count_follows_read_position() {
    let read_at = |sent: u64, answered, unread| {
        rules(clustered(), move |h| {
            let (channel, uid) = (CHANNEL.to_owned(), "bob".to_owned());
            let (seen, deletes) = (None, false);
            h.positions.push(Position { channel, uid, seen, deletes, sent, answered });
            let state = Counts { last_seq: 4, read_seq: 4 - unread, unread };
            h.conversations[0].state = Some(state);
        })
    };
    // Read after 2 was acknowledged and before 3 was sent.
    assert!(read_at(26, Some(27), 2).is_empty());
    assert_eq!(read_at(26, Some(27), 1), ["G10"]);
    assert_eq!(read_at(26, Some(27), 3), ["G10"]);
    // Concurrent with message 3, and unacknowledged.
    assert!(read_at(32, Some(33), 1).is_empty() && read_at(32, Some(33), 2).is_empty());
    assert!(read_at(26, None, 4).is_empty() && read_at(26, None, 0).is_empty());
}

#[test]
fn g11_detects_wrong_presence_after_recovery_time() {
    let seen = |start: u64, online: &[&str]| {
        let online = online.iter().map(|uid| (*uid).to_owned()).collect();
        rules(clustered(), move |h| {
            (h.presences[0].start, h.presences[0].end) = (start, start + 1);
            h.presences[0].online = online;
        })
    };
    assert_eq!(seen(55 * S, &[]), ["G11"]);
    assert_eq!(seen(55 * S, &["bob", "cid"]), ["G11"]);
    // The fault started or ended just before.
    assert!(seen(5 * S, &[]).is_empty() && seen(25 * S, &["cid"]).is_empty());
    // The recovery time has passed, although the node is still down.
    assert_eq!(seen(15 * S, &[]), ["G11"]);
    // A flapping network is exempt.
    let flapping = rules(clustered(), |h| {
        h.faults[0].kind = Kind::Flap;
        (h.presences[0].start, h.presences[0].end) = (15 * S, 15 * S + 1);
        h.presences[0].online.clear();
    });
    assert!(flapping.is_empty(), "{flapping:?}");
}

#[test]
fn g11_allows_a_user_online_during_the_login() {
    let seen = |login_time| {
        rules(clustered(), move |h| {
            (h.presences[0].start, h.presences[0].end) = (55 * S, 55 * S + 1);
            h.presences[0].online = vec!["bob".to_owned(), "cid".to_owned()];
            let (uid, open, closed) = ("cid".to_owned(), 56 * S, Some(56 * S + 1));
            h.sessions.push(Session { uid, connection: 99, node: 1, open, login_time, closed });
        })
    };
    assert_eq!(seen(S / 2), ["G11"]);
    assert!(seen(S).is_empty());
}

#[test]
fn g12_detects_unavailable_channel() {
    let slow = |quorum| {
        rules(clustered(), move |h| {
            h.faults[0].kind = Kind::Cut;
            h.faults[0].quorum = quorum;
            late(h, 3, 3 * S, 25 * S);
            h.pushes[2].at = 25 * S;
        })
    };
    assert_eq!(slow(true), ["G12"]);
    assert!(slow(false).is_empty());
    // The writer hits two partitioned nodes in succession.
    let twice = |second| {
        rules(clustered(), move |h| {
            h.faults[0].kind = Kind::Cut;
            let start = second;
            h.faults.push(Fault {
                kind: Kind::Cut,
                nodes: vec![3],
                start,
                end: start,
                quorum: true,
            });
            late(h, 3, 3 * S, 15 * S);
            h.pushes[2].at = 15 * S;
        })
    };
    assert!(twice(8 * S).is_empty());
    assert_eq!(twice(4 * S), ["G12"]);
    let never_again = rules(clustered(), |h| {
        h.attempts[3].outcome = Outcome::Unknown;
        h.faults[0].quorum = false;
    });
    assert_eq!(never_again, ["G12"]);
}

#[test]
fn g12_detects_timeout_on_healthy_node() {
    let silence = |node, from, to| {
        rules(clustered(), move |h| {
            h.silences.push(RequestTimeout { what: "SEND".to_owned(), node, from, to });
        })
    };
    assert_eq!(silence(1, 2 * S, 9 * S), ["G12"]);
    assert!(silence(1, 2 * S, 7 * S).is_empty());
    assert!(silence(2, 2 * S, 9 * S).is_empty());
}

#[test]
fn g12_detects_permanent_rejection_of_member() {
    let rejected = |sender: &str, reason| {
        let sender = sender.to_owned();
        rules(clustered(), move |h| {
            let mut fifth = h.attempts[3].clone();
            (fifth.client_msg_no, fifth.sender) = ("no-5".to_owned(), sender);
            fifth.outcome = Outcome::Refused { reason };
            h.attempts.push(fifth);
        })
    };
    assert_eq!(rejected("ann", 3), ["G12"]);
    assert!(rejected("eve", 3).is_empty());
}

#[test]
fn g13_detects_slow_failover() {
    let failover = |acked| {
        rules(clustered(), move |h| {
            late(h, 3, 2 * S, acked);
            h.pushes[2].at = acked;
        })
    };
    assert_eq!(failover(6 * S), ["G13"]);
    assert!(failover(4 * S).is_empty());
}

#[test]
fn g13_deducts_only_the_time_that_the_sender_was_stalled() {
    let failover = |sender: &'static str, starts: &'static [u64]| {
        rules(clustered(), move |h| {
            late(h, 3, 2 * S, 8 * S);
            h.pushes[2].at = 8 * S;
            let stall = |at| HookStall { sender: sender.into(), start: at * S, end: (at + 2) * S };
            h.hook_stalls = starts.iter().copied().map(stall).collect();
        })
    };
    assert!(failover("ann", &[2, 5]).is_empty());
    assert_eq!(failover("eve", &[2, 5]), ["G13"]);
    assert_eq!(failover("ann", &[2, 2]), ["G13"]);
    assert_eq!(failover("ann", &[0, 2, 8]), ["G13"]);
}

/// Bob's connection to node 1 closes during a fault on `node`.
fn loses_bob(kind: Kind, node: u16) -> Vec<&'static str> {
    rules(clustered(), move |h| {
        h.faults = vec![Fault { nodes: vec![node], ..fault(kind, 5 * S, 30 * S) }];
        h.presences.clear();
        h.sessions[0].closed = Some(7 * S);
    })
}

#[test]
fn g13_detects_disconnect_on_surviving_node() {
    assert_eq!(loses_bob(Kind::Kill, 2), ["G13"]);
    assert!(loses_bob(Kind::Kill, 1).is_empty());
    assert!(loses_bob(Kind::Cut, 2).is_empty());
}

#[test]
fn g13_exempts_disconnect_only_during_a_quick_restart() {
    let loses_bob = |kind, start, end| {
        rules(clustered(), move |h| {
            h.faults = vec![fault(kind, start, end)];
            h.presences.clear();
            h.sessions[0].closed = Some(7 * S);
        })
    };
    assert!(loses_bob(Kind::Vanish, 6 * S, 7 * S).is_empty());
    // The close reaches Bob's node after the restarted one is ready.
    assert!(loses_bob(Kind::Vanish, 6 * S, 7 * S - S / 100).is_empty());
    // The exemption ends 1.5 s after the crash.
    assert!(loses_bob(Kind::Vanish, 5 * S + S / 2, 6 * S).is_empty());
    assert_eq!(loses_bob(Kind::Vanish, 5 * S + S / 2 - 1, 6 * S), ["G13"]);
    assert_eq!(loses_bob(Kind::Vanish, 5 * S, 7 * S), ["G13"]);
    assert_eq!(loses_bob(Kind::Vanish, 5 * S, 6 * S), ["G13"]);
    assert_eq!(loses_bob(Kind::Stop, 6 * S, 7 * S), ["G13"]);
}

/// Message 4 fails `times` times during the fault before it is acknowledged.
fn fails(kind: Kind, times: u64) -> Vec<&'static str> {
    rules(clustered(), move |h| {
        h.faults = vec![fault(kind, 39, 30 * S)];
        h.presences.clear();
        for n in 0..times {
            let mut failed = h.attempts[3].clone();
            (failed.sent, failed.node, failed.connection) = (40 + n, 2, 9 + n);
            failed.outcome = Outcome::Unknown;
            h.attempts.push(failed);
        }
    })
}

#[test]
fn g13_detects_repeated_failure_during_graceful_stop() {
    assert_eq!(fails(Kind::Stop, 2), ["G13"]);
    assert!(fails(Kind::Stop, 1).is_empty());
}

#[test]
fn g13_exempts_oversized_messages() {
    let rejected = |size: usize| {
        rules(clustered(), move |h| {
            h.faults = vec![fault(Kind::Stop, 39, 30 * S)];
            h.presences.clear();
            for (n, outcome) in (0..).zip([Outcome::Unknown, Outcome::Refused { reason: 11 }]) {
                let mut failed = h.attempts[3].clone();
                (failed.sender, failed.client_msg_no) = ("eve".to_owned(), "no-5".to_owned());
                (failed.payload, failed.outcome) = (vec![0; size], outcome);
                (failed.sent, failed.node, failed.connection) = (40 + n, 2, 9 + n);
                h.attempts.push(failed);
            }
        })
    };
    assert!(rejected(800_000).is_empty());
    assert_eq!(rejected(700_000), ["G13"]);
}

#[test]
fn g14_detects_failed_sends_or_imbalance_after_join() {
    assert_eq!(fails(Kind::Join, 1), ["G14"]);
    let spread = |counts: [(u32, u32); 3]| {
        rules(clustered(), move |h| {
            h.faults = vec![fault(Kind::Join, 39, 30 * S)];
            h.presences.clear();
            let nodes = (1..).zip(counts).collect();
            h.spreads.push(Placement { at: 31 * S, nodes });
        })
    };
    assert!(spread([(64, 21), (64, 21), (64, 22)]).is_empty());
    assert_eq!(spread([(64, 21), (62, 21), (64, 22)]), ["G14"]);
    assert_eq!(spread([(64, 20), (64, 22), (64, 22)]), ["G14"]);
}

#[test]
fn history_round_trips_through_file() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("history.jsonl");
    let mut history = clustered();
    history.positions.push(Position {
        channel: CHANNEL.to_owned(),
        uid: "bob".to_owned(),
        seen: Some(1),
        deletes: true,
        sent: 1,
        answered: None,
    });
    history.silences.push(RequestTimeout { what: "SEND".to_owned(), node: 1, from: 0, to: 1 });
    history.spreads.push(Placement { at: 1, nodes: BTreeMap::from([(1, (64, 64))]) });
    history.logouts.push(Logout { uid: "bob".to_owned(), sent: 1, answered: None });
    let words = StreamOp::Delta("a".to_owned());
    let (channel, client_msg_no) = (CHANNEL.to_owned(), "s".to_owned());
    let appends = vec![Append { words, tries: 1, is_answered: true }];
    let seen = Vec::new();
    history.streams.push(Stream { channel, client_msg_no, ids_differ: true, appends, seen });
    save(&history, &file).unwrap();
    assert_eq!(format!("{:?}", load(&file).unwrap()), format!("{history:?}"));
}
