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
    rules_with_faults(Vec::new(), alter)
}

fn rules_with_faults(faults: Vec<Fault>, alter: impl FnOnce(&mut ChangeLog)) -> Vec<&'static str> {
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
    let violations = check(&History { changes, faults, ..History::default() });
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

fn sighting(source: Source, ms: u64, seq: u64, text: &str) -> Sighting {
    let at = ms * 1_000_000;
    Sighting::new(source, at, at, seq, text.as_bytes()).unwrap()
}

#[test]
fn outdated_content_ends_at_once_in_reads_and_after_a_second_in_pushes() {
    for source in Source::ALL {
        let seen = |ms, seq, text| rules(|log| log.sightings.push(sighting(source, ms, seq, text)));
        let is_push = matches!(source, Source::Retransmission | Source::OfflineEvent);
        let due = if is_push { 4_000 } else { 3_000 };
        for (seq, text) in [(1, "a"), (2, "b"), (3, "c")] {
            assert!(seen(due, seq, text).is_empty());
            assert_eq!(seen(due + 1, seq, text), ["removal"], "{source:?} of {text}");
        }
        assert!(seen(21_000, 4, "d").is_empty() && seen(61_000, 2, "B").is_empty());
        assert_eq!(seen(25_000, 4, "d"), ["removal"], "expired");
        assert_eq!(seen(64_000, 2, "B"), ["removal"], "trimmed by the policy");
        assert_eq!(seen(2_000, 2, "forged"), ["G5"]);
    }
}

#[test]
fn crash_excuses_nothing_and_partition_only_pushes() {
    let is_excused = |kind, ms, source| {
        let fault = Fault { kind, nodes: vec![1], start: 0, end: 5 * SECOND, quorum: true };
        let add = |log: &mut ChangeLog| log.sightings.push(sighting(source, ms, 3, "c"));
        rules_with_faults(vec![fault], add).is_empty()
    };
    let sources = [Source::Lookup, Source::Retransmission, Source::OfflineEvent];
    for (kind, ms, expected) in [
        (Kind::Kill, 7_000, [false; 3]),
        (Kind::Vanish, 7_000, [false; 3]),
        (Kind::Join, 7_000, [false; 3]),
        (Kind::Cut, 9_000, [false, true, true]),
        (Kind::Cut, 16_000, [false; 3]),
    ] {
        assert_eq!(sources.map(|source| is_excused(kind, ms, source)), expected, "{kind:?} {ms}");
    }
}
