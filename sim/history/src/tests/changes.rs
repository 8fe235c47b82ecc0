//! Edits, removals, trims and expiry.

use crate::*;

const SECOND: u64 = 1_000_000_000;

fn call(second: u64, op: ChangeOp) -> ChangeCall {
    ChangeCall { op, sent: second * SECOND, acked: Some(second * SECOND + 1) }
}

fn send(id: i64, text: &str, expire: u64) -> ChangeOp {
    ChangeOp::Send { id, text: text.into(), expire }
}

/// An empty text is a tombstone.
fn view(second: u64, floor: u64, messages: &[(u64, &str)]) -> ChannelView {
    let messages = (floor + 1..).zip(messages).map(|(seq, &(version, text))| {
        let text = (!text.is_empty()).then(|| text.to_owned());
        MessageView { seq, id: seq.cast_signed(), version, text, feed_version: version }
    });
    let start = second * SECOND;
    ChannelView { start, end: start + 1, floor, messages: messages.collect() }
}

/// The rules that are violated after a valid log has been altered.
fn rules(alter: impl FnOnce(&mut ChangeLog)) -> Vec<&'static str> {
    let calls = vec![
        call(1, send(1, "a", 0)),
        call(1, send(2, "b", 0)),
        call(1, send(3, "c", 0)),
        call(1, send(4, "d", 20)),
        call(3, ChangeOp::Trim { through: 1 }),
        call(3, ChangeOp::Edit { id: 2, version: 1, text: "B".into() }),
        call(3, ChangeOp::Remove { id: 3 }),
        call(4, send(3, "c", 0)),
    ];
    let views = vec![
        view(2, 0, &[(0, "a"), (0, "b"), (0, "c"), (0, "d")]),
        view(5, 1, &[(1, "B"), (1, ""), (0, "d")]),
        view(30, 1, &[(1, "B"), (1, ""), (0, "")]),
        view(62, 4, &[]),
    ];
    let mut changes = ChangeLog { max_age: 60, calls, views, ..ChangeLog::default() };
    alter(&mut changes);
    let violations = check(&History { changes, ..History::default() });
    let mut rules: Vec<_> = violations.iter().map(|violation| violation.rule).collect();
    rules.dedup();
    rules
}

fn forget_acks(log: &mut ChangeLog) {
    log.calls[4..7].iter_mut().for_each(|call| call.acked = None);
}

#[test]
fn valid_changes_pass() {
    assert!(rules(|_| ()).is_empty());
    assert!(rules(forget_acks).is_empty());
}

#[test]
fn change_must_be_visible_once_acknowledged_or_read() {
    for stale in [
        view(6, 0, &[(0, "a"), (1, "B"), (1, ""), (0, "d")]),
        view(6, 1, &[(0, "b"), (1, ""), (0, "d")]),
        view(6, 1, &[(1, "B"), (0, "c"), (0, "d")]),
    ] {
        assert_eq!(rules(|log| log.views[1] = stale.clone()), ["G7"]);
        let unacknowledged = |kept| {
            rules(|log| {
                forget_acks(log);
                log.views.truncate(kept);
                log.views.push(stale.clone());
            })
        };
        assert!(unacknowledged(1).is_empty());
        assert_eq!(unacknowledged(2), ["G7"]);
    }
}

#[test]
fn feed_and_history_must_agree() {
    assert_eq!(rules(|log| log.views[1].messages[0].feed_version = 0), ["G7"]);
    assert_eq!(rules(|log| log.views[1].messages[0].feed_version = 2), ["G7"]);
}

#[test]
fn reused_seq_and_stored_resend_are_detected() {
    assert_eq!(rules(|log| log.calls.push(call(40, send(5, "e", 0)))), ["G1"]);
    assert!(rules(|log| log.views[1].messages[2].id = 5).contains(&"G2"));
    assert!(rules(|log| drop(log.views[1].messages.remove(1))).contains(&"G2"));
    assert_eq!(rules(|log| log.calls[7].op = send(5, "c", 0)), ["G4"]);
    assert_eq!(rules(|log| log.views[3] = view(62, 4, &[(0, "c")])), ["G4", "G5"]);
}

#[test]
fn two_winners_of_one_version_are_detected() {
    let rival = call(3, ChangeOp::Edit { id: 2, version: 1, text: "rival".into() });
    assert_eq!(rules(|log| log.calls.push(rival)), ["G3"]);
}

#[test]
fn one_wrong_clock_does_not_excuse_early_removal() {
    let early: [fn(&mut ChangeLog); 2] =
        [|log| log.max_age = 62, |log| log.views[1].messages[2].text = None];
    for alter in early {
        let with_clocks = |many_clocks_wrong| {
            rules(|log| {
                (log.one_clock_wrong, log.many_clocks_wrong) = (Some(0), many_clocks_wrong);
                alter(log);
            })
        };
        assert_eq!(with_clocks(None), ["retention"]);
        assert!(with_clocks(Some(0)).is_empty());
    }
}

#[test]
fn excess_trim_and_late_expiry_are_detected() {
    assert_eq!(rules(|log| (log.max_age, log.max_count) = (0, 1)), ["retention"]);
    assert_eq!(rules(|log| log.views[2].messages[2].text = Some("d".into())), ["retention"]);
}
