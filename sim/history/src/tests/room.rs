//! Rooms.

use crate::*;

const SECOND: u64 = 1_000_000_000;
const OPEN: RoomSettings = RoomSettings { rate: 100, is_muted: false };
const MUTED: RoomSettings = RoomSettings { rate: 101, is_muted: true };
/// The indexes of the stays.
const ANN: usize = 0;
const BOB: usize = 1;
const GUEST: usize = 2;
const RETURNING_GUEST: usize = 3;
/// The seq of Bob's message. The host sends the others.
const BOBS: u32 = 12;
const LAST: u32 = 70;

/// Message `seq` is sent in second `seq`.
fn stored(seq: u32) -> Stored {
    let (from, text) = (if seq == BOBS { "bob" } else { "host" }, format!("text {seq}"));
    let (id, payload) = (i64::from(seq), text.clone().into_bytes());
    Stored { seq, id, from: from.to_owned(), client_msg_no: text, payload }
}

fn send(seq: u32) -> RoomSend {
    let (Stored { id, from, client_msg_no, .. }, sent) = (stored(seq), u64::from(seq) * SECOND);
    let (stay, outcome) =
        ((seq == BOBS).then_some(BOB), Outcome::Acked { at: sent + 1, id, seq: None });
    RoomSend { sender: from, stay, text: client_msg_no, sent, answered: sent + 1, outcome }
}

/// Joins in the middle of a second.
fn stay(uid: &str, second: u64, seqs: impl Iterator<Item = u32>) -> Stay {
    let asked = second * SECOND + SECOND / 2;
    let received = seqs.map(|seq| ((u64::from(seq) * SECOND).max(asked) + 2, stored(seq)));
    let (uid, received, alive) = (uid.to_owned(), received.collect(), 80 * SECOND);
    Stay { uid, node: 1, asked, reason: SUCCESS, joined: asked + 1, alive, received, removed: None }
}

fn update(settings: RoomSettings, second: u64) -> RoomUpdate {
    RoomUpdate { settings, sent: second * SECOND, acked: Some(second * SECOND + 1) }
}

fn good() -> History {
    let (start, end) = (71 * SECOND, 72 * SECOND);
    let kick = Kick { uid: "guest".to_owned(), sent: 8 * SECOND + 5, acked: 8 * SECOND + 6 };
    let room = RoomLog {
        backlog: 2,
        viewers: vec!["ann".to_owned(), "bob".to_owned()],
        sends: (1..=LAST).map(send).collect(),
        updates: vec![update(OPEN, 0), update(MUTED, 20)],
        statuses: vec![RoomStatus {
            node: 1,
            start,
            end,
            settings: MUTED,
            backlog: 2,
            viewers: 2,
            is_final: true,
        }],
        stays: vec![
            stay("ann", 0, 1..=LAST),
            stay("bob", 10, (9..=LAST).filter(|seq| *seq != BOBS)),
            Stay { removed: Some(kick.acked), ..stay("guest", 5, 4..=8) },
            Stay { reason: BARRED, ..stay("guest", 30, 0..0) },
        ],
        kicks: vec![kick],
        healed: 68 * SECOND,
        messages: Some((1..=LAST).map(stored).collect()),
    };
    History { room, ..History::default() }
}

/// Asserts that the alteration causes one violation, which mentions `expected`.
#[track_caller]
fn assert_rejects(expected: &str, alter: impl FnOnce(&mut RoomLog)) {
    let mut history = good();
    alter(&mut history.room);
    let found = check(&history);
    assert!(matches!(&found[..], [one] if one.to_string().contains(expected)), "{found:?}");
}

fn messages(log: &mut RoomLog) -> &mut Vec<Stored> {
    log.messages.as_mut().unwrap()
}

/// Ann receives the messages from `seq` on no earlier than `second`.
fn delay(log: &mut RoomLog, seq: usize, second: u64) {
    log.stays[ANN].received[seq - 1..]
        .iter_mut()
        .for_each(|(at, _)| *at = (*at).max(second * SECOND));
}

#[test]
fn valid_room_passes_after_saving() {
    let file = tempfile::NamedTempFile::new().unwrap();
    save(&good(), file.path()).unwrap();
    let loaded = load(file.path()).unwrap();
    assert_eq!(loaded.room.stays.len(), 4);
    assert_holds(&loaded);
}

#[test]
fn history_holds_each_accepted_send_once_and_in_order() {
    assert_rejects("the history lacks", |log| drop(messages(log).pop()));
    assert_rejects("no send explains", |log| {
        messages(log).push(Stored { seq: LAST + 1, ..stored(1) })
    });
    assert_rejects("no send explains", |log| messages(log)[3].payload.push(0));
    assert_rejects("no send explains", |log| messages(log)[3].id = 0);
    assert_rejects("no send explains", |log| {
        log.sends[3].outcome = Outcome::Refused { reason: RATE_LIMITED }
    });
    assert_rejects("no send explains", |log| {
        messages(log)[0] = Stored { seq: 1, ..stored(2) };
        messages(log)[1] = Stored { seq: 2, ..stored(1) };
    });
}

#[test]
fn viewers_receive_stored_messages_once_and_in_order() {
    assert_rejects("received seq 4 after 4", |log| log.stays[ANN].received[4].1 = stored(4));
    assert_rejects("received seq 4 after 5", |log| log.stays[ANN].received.swap(3, 4));
    assert_rejects("not in the history", |log| log.stays[ANN].received[4].1.payload.clear());
    assert_rejects("its own message", |log| log.stays[BOB] = stay("bob", 10, 9..=LAST));
}

#[test]
fn backlog_has_its_configured_length() {
    assert_rejects("backlog from seq 8", |log| log.stays[BOB].received.insert(0, (0, stored(8))));
    assert_rejects("missed seq 9", |log| drop(log.stays[BOB].received.remove(0)));
}

#[test]
fn only_a_long_outage_skips_messages_of_the_host() {
    assert_rejects("missed seq 5", |log| drop(log.stays[ANN].received.remove(4)));
    let mut history = good();
    history.room.stays[ANN].received.remove(BOBS as usize - 1);
    assert_holds(&history);

    let after_outage = |second: u64| {
        let mut history = good();
        let (start, end) = (4 * SECOND, second * SECOND);
        history.faults.push(Fault { kind: Kind::Cut, nodes: vec![1], start, end, quorum: true });
        delay(&mut history.room, 5, second);
        history.room.stays[ANN].received.remove(4);
        check(&history).len()
    };
    assert_eq!([54, 55].map(after_outage), [1, 0]);
}

#[test]
fn viewers_resume_when_another_node_fails() {
    let violations = |kind, node, second| {
        let (mut history, start, end) = (good(), 30 * SECOND, 50 * SECOND);
        history.faults.push(Fault { kind, nodes: vec![node], start, end, quorum: true });
        delay(&mut history.room, 30, second);
        check(&history).iter().map(|violation| violation.rule).collect::<Vec<_>>()
    };
    for kind in [Kind::Kill, Kind::Vanish, Kind::Pause] {
        assert_eq!(violations(kind, 2, 36), ["G13"]);
        assert_eq!(violations(kind, 2, 34), [""; 0]);
        assert_eq!(violations(kind, 1, 36), [""; 0]);
    }
    assert_eq!(violations(Kind::Cut, 2, 36), [""; 0]);
    assert_rejects("G13: ann received nothing", |log| {
        log.stays[ANN].received.truncate(60);
        log.stays[ANN].alive = 61 * SECOND;
    });
}

#[test]
fn kicks_remove_and_bar_only_their_users() {
    assert_rejects("had been barred", |log| log.stays[RETURNING_GUEST].reason = SUCCESS);
    assert_rejects("sent after its kick", |log| {
        log.stays[GUEST].received.push((9 * SECOND, stored(9)))
    });
    assert_rejects("not notified", |log| log.stays[GUEST].removed = None);
    assert_rejects("without a kick", |log| log.stays[ANN].removed = Some(75 * SECOND));
    assert_rejects("rejected with reason 4", |log| {
        log.stays.push(Stay { reason: BARRED, ..stay("cat", 75, 0..0) })
    });
}

#[test]
fn bar_ends_early_only_without_correct_clocks() {
    let mut history = good();
    let stay = &mut history.room.stays[RETURNING_GUEST];
    (stay.reason, stay.alive) = (SUCCESS, stay.joined);
    let joined = stay.joined;
    history.changes.many_clocks_wrong = Some(joined + 1);
    assert_eq!(check(&history).len(), 1);
    history.changes.many_clocks_wrong = Some(joined);
    assert_holds(&history);
}

/// A hook can delay an older message.
#[test]
fn viewer_has_resumed_even_if_an_older_message_arrives_last() {
    let mut log = good().room;
    log.healed = u64::from(LAST) * SECOND - 1;
    log.stays[ANN].received = vec![(0, stored(1))];
    assert!(log.stalled_viewers().contains(&"ann"));
    log.stays[ANN].received.insert(0, (0, stored(LAST)));
    assert!(!log.stalled_viewers().contains(&"ann"));
}

#[test]
fn settings_and_counts_are_current() {
    assert_rejects("G7", |log| log.statuses[0].settings = OPEN);
    assert_rejects("G7", |log| log.statuses[0].backlog = 0);
    assert_rejects("G11", |log| log.statuses[0].viewers = 3);
    let mut history = good();
    history.room.updates.push(RoomUpdate { acked: None, ..update(OPEN, 1) });
    history.room.statuses[0].settings = OPEN;
    assert_holds(&history);
}

#[test]
fn only_a_muted_room_or_full_disks_reject_viewers() {
    let rejected = |reason, second| {
        let (sent, outcome) = (second * SECOND + 9, Outcome::Refused { reason });
        RoomSend { text: "rejected".to_owned(), sent, answered: sent + 1, outcome, ..send(BOBS) }
    };
    assert_rejects("do not explain", |log| log.updates[1] = update(MUTED, 11));
    assert_rejects("do not explain", |log| log.sends.insert(15, rejected(NOT_ALLOWED, 15)));
    assert_rejects("do not explain", |log| log.sends.insert(25, rejected(3, 25)));
    let mut history = good();
    history.room.sends.insert(25, rejected(NOT_ALLOWED, 25));
    assert_holds(&history);

    assert_rejects("do not explain", |log| log.sends.insert(15, rejected(record::DISK_FULL, 15)));
    history.room.sends.insert(15, rejected(record::DISK_FULL, 15));
    let (start, end) = (15 * SECOND, 16 * SECOND);
    history.faults.push(Fault { kind: Kind::DiskFull, nodes: vec![1], start, end, quorum: false });
    assert_holds(&history);
}

#[test]
fn count_recovers_within_five_seconds() {
    // A third viewer's node fails in second 30. Then the count is read once per second.
    let violations = |kind, counts: &[usize]| {
        let (mut history, start, end) = (good(), 30 * SECOND, 50 * SECOND);
        history.faults.push(Fault { kind, nodes: vec![2], start, end, quorum: true });
        history.room.stays.push(Stay { node: 2, alive: start, ..stay("cat", 0, 1..30) });
        let last = history.room.statuses[0].clone();
        let reads = counts.iter().zip(31..).map(|(&viewers, second)| {
            let (start, end) = (second * SECOND, second * SECOND);
            RoomStatus { start, end, viewers, is_final: false, ..last }
        });
        history.room.statuses.splice(..0, reads);
        check(&history).iter().map(|violation| violation.rule).collect::<Vec<_>>()
    };
    assert_eq!(violations(Kind::Kill, &[1; 7]), ["G11"]);
    assert_eq!(violations(Kind::Pause, &[1; 7]), ["G11"]);
    assert_eq!(violations(Kind::Vanish, &[3; 7]), ["G11"]);
    assert_eq!(violations(Kind::Kill, &[0, 0, 1, 1, 1, 1, 2, 0, 1, 2]), [""; 0]);
    assert_eq!(violations(Kind::Cut, &[1; 7]), [""; 0]);
}
