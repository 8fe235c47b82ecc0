//! Erasure of users.

use crate::{
    ErasureState::{Done, Running},
    *,
};

const SECOND: u64 = 1_000_000_000;

fn item(owner: &str, kind: ItemKind) -> Item {
    Item { owner: owner.to_owned(), kind, detail: String::new() }
}

fn state(second: u64, state: ErasureState) -> StateRead {
    StateRead { start: second * SECOND, end: second * SECOND + 1, state }
}

/// Ann is erased in seconds 1 to 4, and logs in again afterwards.
fn good() -> History {
    let kept = item("bob", ItemKind::Message);
    let view = |node| ErasureView {
        node,
        start: 5 * SECOND,
        items: [kept.clone()].into(),
        has_greeting: true,
    };
    let erasure = Erasure {
        uid: "ann".to_owned(),
        before: [item("ann", ItemKind::Device), item("ann", ItemKind::Message), kept.clone()]
            .into(),
        sent: SECOND,
        acked: SECOND + 1,
        session_end: Some(SECOND + 2),
        logins: vec![3 * SECOND + 5],
        states: vec![state(2, Running), state(3, Running), state(4, Done), state(5, Done)],
        views: vec![view(1), view(2)],
        next_owner: Some(NextOwner { greeted: 4 * SECOND + 2, reasons: vec![NOT_ALLOWED] }),
        ..Erasure::default()
    };
    History { erasures: vec![erasure], ..History::default() }
}

fn altered(alter: impl FnOnce(&mut Erasure)) -> History {
    let mut history = good();
    alter(&mut history.erasures[0]);
    history
}

/// Asserts that the alteration causes one violation, which mentions `expected`.
#[track_caller]
fn assert_rejects(expected: &str, alter: impl FnOnce(&mut Erasure)) {
    let found = check(&altered(alter));
    assert!(matches!(&found[..], [one] if one.text.contains(expected)), "{found:?}");
}

#[test]
fn valid_erasure_passes_after_saving() {
    let file = tempfile::NamedTempFile::new().unwrap();
    save(&good(), file.path()).unwrap();
    let loaded = load(file.path()).unwrap();
    assert_eq!(loaded.erasures.len(), 1);
    assert_holds(&loaded);
}

#[test]
fn no_node_returns_erased_data() {
    for kind in ItemKind::ALL {
        assert_rejects("node 2 returns", |erasure| {
            erasure.views[1].items.extend([item("ann", kind)])
        });
    }
}

#[test]
fn next_owner_reads_new_messages_and_inherits_no_permission() {
    assert_rejects("node 2 hides a new message", |erasure| erasure.views[1].has_greeting = false);
    assert_rejects("next owner's sends", |erasure| {
        erasure.next_owner.as_mut().unwrap().reasons.push(SUCCESS);
    });
}

#[test]
fn other_data_is_kept() {
    assert_rejects("node 2 lacks", |erasure| erasure.views[1].items.clear());
    assert_rejects("node 1 lacks", |erasure| erasure.keeps_messages = true);
    assert_holds(&altered(|erasure| {
        erasure.keeps_messages = true;
        erasure
            .views
            .iter_mut()
            .for_each(|view| view.items.extend([item("ann", ItemKind::Message)]));
    }));
}

#[test]
fn sessions_end_at_once_or_after_a_fault() {
    let late = Some(9 * SECOND);
    assert_rejects("session ended", |erasure| erasure.session_end = late);
    let cut = Fault { kind: Kind::Cut, nodes: vec![1], start: 0, end: 8 * SECOND, quorum: true };
    let violations = |end| {
        let history = altered(|erasure| erasure.session_end = end);
        check(&History { faults: vec![cut.clone()], ..history }).len()
    };
    assert_eq!([late, None].map(violations), [0, 1]);
}

#[test]
fn logins_fail_while_running_and_with_the_old_token() {
    assert_rejects("login succeeded", |erasure| erasure.logins[0] = 2 * SECOND + 5);
    assert_rejects("login succeeded", |erasure| erasure.needs_token = true);
}

#[test]
fn erasure_is_durable_and_finishes() {
    assert_rejects("the state is None", |erasure| erasure.states[1].state = ErasureState::None);
    assert_rejects("the state is Running", |erasure| erasure.states[3].state = Running);
    assert_rejects("did not finish", |erasure| erasure.states.truncate(2));
    assert_rejects("cannot register", |erasure| erasure.next_owner = None);
    assert_holds(&altered(|erasure| {
        (erasure.is_retried, erasure.states[3].state) = (true, Running)
    }));
}

#[test]
fn record_expires_early_only_without_correct_clocks() {
    let mut history = altered(|erasure| erasure.states[3].state = ErasureState::None);
    history.changes.many_clocks_wrong = Some(6 * SECOND);
    assert_eq!(check(&history).len(), 1);
    history.changes.many_clocks_wrong = Some(SECOND);
    assert_holds(&history);
}
