//! Histories with a forced recovery.

use super::*;

const OFFSET: u32 = 30_000_000;

/// Of messages 1 to 4, the survivors held two. Message 5 follows the recovery, with this seq.
fn recovered(seq: u32) -> History {
    let (mut history, message) = (good(), Stored { seq, ..stored(5) });
    history.recoveries =
        vec![ForcedRecovery { lost: 50, end: 60, held: [101, 102].into(), revived: [].into() }];
    history.attempts.push(Attempt {
        client_msg_no: message.client_msg_no.clone(),
        payload: message.payload.clone(),
        place: 5,
        wanted: 70,
        sent: 70,
        outcome: Outcome::Acked { at: 75, id: message.id, seq: Some(seq) },
        ..history.attempts[0].clone()
    });
    history.pushes.push(Push { at: 76, message: message.clone(), ..history.pushes[0].clone() });
    history.reads[1].messages.splice(2.., [message]);
    history
}

fn broken(change: impl FnOnce(&mut History)) -> Vec<&'static str> {
    rules(recovered(OFFSET + 3), change)
}

#[test]
fn messages_that_no_survivor_held_may_be_missing() {
    assert_eq!(check(&recovered(OFFSET + 3)), []);
    assert!(broken(|h| h.recoveries.clear()).contains(&"G1"));
}

#[test]
fn g1_detects_loss_of_a_message_that_a_survivor_held() {
    assert_eq!(broken(|h| h.recoveries[0].held.extend([103])), ["G1"]);
}

#[test]
fn g1_detects_loss_of_a_message_that_survivors_acknowledged() {
    assert_eq!(broken(|h| h.recoveries[0].lost = 35), ["G1"]);
    assert_eq!(broken(|h| h.reads[1].messages.truncate(2)), ["G1"]);
}

#[test]
fn emptied_channel_may_reject_sends_until_the_recovery_ends() {
    let emptied = |end| {
        broken(|h| {
            h.recoveries =
                vec![ForcedRecovery { lost: 35, end, held: [].into(), revived: [].into() }];
            h.reads[1].messages.drain(..2);
        })
    };
    assert!(emptied(60).is_empty());
    assert_eq!(emptied(38), ["G1"]);
}

#[test]
fn g2_detects_reused_seq() {
    assert_eq!(rules(recovered(3), |_| ()), ["G2"]);
    assert_eq!(rules(recovered(4), |_| ()), ["G2"]);
    // Nobody saw seq 3, but a client that has cached seq 4 would never fetch it.
    let below = rules(recovered(3), |h| {
        h.attempts[2].outcome = Outcome::Unknown;
        h.pushes.remove(2);
    });
    assert_eq!(below, ["G2"]);
}

#[test]
fn only_a_revived_message_may_reuse_a_seq() {
    let revived = |id| rules(recovered(3), |h| h.recoveries[0].revived.extend([id]));
    assert!(revived(stored(5).id).is_empty());
    assert_eq!(revived(stored(2).id), ["G2"]);
}

#[test]
fn g10_requires_a_deletion_to_work_once_the_conversation_has_been_seen() {
    let deleted_at = |sent| {
        broken(|h| {
            h.memberships = vec![member("bob", true, 0)];
            let state = Some(Counts { last_seq: OFFSET + 3, read_seq: 0, unread: 3 });
            let last = Conversation { state, ..clustered().conversations.remove(0) };
            let (channel, uid, answered) = (last.channel.clone(), last.uid.clone(), Some(sent + 1));
            h.positions =
                vec![Position { channel, uid, seen: None, deletes: true, sent, answered }];
            h.conversations =
                vec![Conversation { start: 80, end: 81, settled: false, ..last.clone() }, last];
        })
    };
    assert!(deleted_at(77).is_empty());
    assert_eq!(deleted_at(82), ["G10"]);
}

#[test]
fn g2_detects_renumbered_message_and_second_gap() {
    assert!(broken(|h| h.pushes[4].message.seq += 1).contains(&"G2"));
    let hole = broken(|h| {
        h.recoveries[0].held.remove(&101);
        h.reads[1].messages.remove(0);
    });
    assert_eq!(hole, ["G2"]);
}

#[test]
fn other_rules_hold_across_the_gap() {
    assert_eq!(broken(|h| h.reads.insert(1, Read { settled: false, ..read(80, 2) })), ["G7"]);
    let unread = |unread| {
        broken(|h| {
            h.memberships = vec![member("bob", true, 0)];
            let state = Some(Counts { last_seq: OFFSET + 3, read_seq: 0, unread });
            h.conversations = vec![Conversation { state, ..clustered().conversations.remove(0) }];
        })
    };
    assert!(unread(3).is_empty());
    assert_eq!(unread(OFFSET + 3), ["G10"]);
}

#[test]
fn g9_detects_undone_removal_that_a_survivor_held() {
    let removed_at = |sent| {
        broken(|h| {
            h.memberships = vec![member("bob", true, 0), member("bob", false, sent)];
            h.pushes.drain(1..4);
        })
    };
    assert_eq!(removed_at(17), ["G9"]);
    assert!(removed_at(27).is_empty());
}

#[test]
fn saved_history_keeps_its_recoveries() {
    let file = tempfile::NamedTempFile::new().unwrap();
    save(&recovered(OFFSET + 3), file.path()).unwrap();
    assert_eq!(check(&load(file.path()).unwrap()), []);
}

/// Message 4 was retried and acknowledged after the lost message 3. Its first attempt is revived as seq 3.
fn with_revived_attempt() -> History {
    let (mut history, message) = (recovered(OFFSET + 4), Stored { seq: 3, id: 204, ..stored(4) });
    history.recoveries[0].revived.insert(message.id);
    let (retry, outcome) = (history.attempts[3].clone(), Outcome::Unknown);
    history.attempts.insert(2, Attempt { connection: 9, wanted: 27, sent: 27, outcome, ..retry });
    history.reads[1].messages.insert(2, message);
    history
}

#[test]
fn g7_counts_a_revived_message_only_in_reads_after_the_loss() {
    let reads = |start, count| {
        rules(with_revived_attempt(), |h| {
            let nothing_new = Read { from: 5, ..read(start, 0) };
            let reads = [nothing_new, read(start + 2, count)];
            h.reads.splice(1..1, reads.map(|read| Read { settled: false, ..read }));
        })
    };
    assert!(reads(46, 4).is_empty());
    assert_eq!(reads(62, 2), ["G7"]);
}

#[test]
fn g12_counts_a_lost_acknowledgement_of_a_revived_message() {
    let settled = |change: fn(&mut History)| {
        rules(with_revived_attempt(), |h| {
            h.faults = vec![Fault { quorum: false, ..fault(Kind::Wipe, 50, 60) }];
            h.settled = 20 * S;
            change(h);
        })
    };
    assert!(settled(|_| ()).is_empty());
    assert_eq!(settled(|h| h.attempts[4].outcome = Outcome::Unknown), ["G12"]);
}

#[test]
fn g8_excuses_a_revived_message_only_for_a_user_who_had_its_seq() {
    let unseen = |change: fn(&mut History)| {
        rules(with_revived_attempt(), |h| {
            let online = clustered();
            (h.memberships, h.settled) = (online.memberships, online.settled);
            h.sessions = vec![Session { closed: Some(50), ..online.sessions[0].clone() }];
            h.sessions.push(Session { connection: 3, open: 65, ..online.sessions[0].clone() });
            h.pushes[4].connection = 3;
            change(h);
        })
        .contains(&"G8")
    };
    assert!(!unseen(|_| ()));
    assert!(unseen(|h| h.pushes.retain(|push| push.message.seq != 3)));
    assert!(!unseen(|h| {
        h.pushes.retain(|push| push.message.seq != 3);
        h.reads.insert(1, Read { settled: false, ..read(46, 3) });
    }));
}
