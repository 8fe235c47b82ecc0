//! Changes that an import repeats.

use super::*;

fn version(seq: u64, payload: &'static str, revision: &Revision) -> Operation {
    let (id, payload, revision) = (seq.cast_signed(), payload.into(), revision.clone());
    Operation::Import(Box::new(ImportedChange::Version { seq, id, payload, revision }))
}

#[test]
fn versions_only_advance_and_produce_no_events() {
    let mut store = Fixture::with(1, |message| message.flags = flag::SYNC_ONCE);
    let edited = |version| Revision { version, updated_ms: 7, ..Revision::default() };
    let revoked = Revision { revoker: Some("b".into()), ..edited(4) };
    let expired = Revision { is_deleted: true, ..revoked.clone() };
    for (sent, revision, payload, expected) in [
        ("third", &edited(3), &b"third"[..], &edited(3)),
        ("second", &edited(2), b"third", &edited(3)),
        ("ignored", &revoked, TOMBSTONE_PAYLOAD, &revoked),
        ("restored", &edited(9), TOMBSTONE_PAYLOAD, &revoked),
        ("ignored", &expired, TOMBSTONE_PAYLOAD, &expired),
    ] {
        assert_eq!(store.run("", version(1, sent, revision)), DONE);
        let message = &store.messages[&1];
        assert_eq!((&*message.payload, message.revision.as_deref()), (payload, Some(expected)));
    }
    assert_eq!(store.run("", version(2, "", &expired)), Err(ChangeError::NotFound));
    assert!(store.events.is_empty());
    store.assert_sweeps_clean();
}

#[test]
fn floor_may_pass_the_last_seq() {
    for (stored, swept) in [(0, 9), (3, 0)] {
        let mut store = Fixture::with(stored, |_| ());
        for floor in [9, 5] {
            let operation = Operation::Import(Box::new(ImportedChange::Floor(floor)));
            assert_eq!(store.run("", operation), DONE);
            assert_eq!((store.state.floor, store.state.swept), (9, swept));
        }
    }
}

#[test]
fn edits_and_removals_reach_every_copy_of_an_id() {
    // The third message only shares the ID.
    let mut store = Fixture::with(3, |message| {
        (message.id, message.from) = (1, if message.seq < 3 { "a" } else { "b" }.into());
    });
    let versions = |store: &Fixture| Vec::from_iter(store.messages.values().map(|m| m.version()));
    for _retry in 0..2 {
        let edited = store.run("a", edit(1, "new", "r", 0));
        assert!(matches!(edited, Ok(Changed::Edited { seq: 1, version: 1, .. })), "{edited:?}");
        assert_eq!((versions(&store), &*store.messages[&2].payload), (vec![1, 1, 0], &b"new"[..]));
    }
    assert_eq!(store.run("c", hide([1])), DONE);
    assert_eq!(hidden_seqs(&store, &store.id(), "c", 1..=3).unwrap(), [1, 2, 3]);

    // An earlier release has removed only one of them.
    let deleted = Revision { version: 2, is_deleted: true, ..Revision::default() };
    assert_eq!(store.run("", version(1, "", &deleted)), DONE);
    assert_eq!(store.run("a", revoke([1])), DONE);
    assert!(store.messages.values().all(|message| message.is_tombstone()));
    store.assert_sweeps_clean();
}

#[test]
fn change_to_too_many_copies_is_rejected() {
    let store = |count| Fixture::with(count, |message| message.id = 1);
    assert_eq!(store(200).run("a", revoke([1])), DONE);
    assert_eq!(store(201).run("a", revoke([1])), Err(ChangeError::Exhausted));
    let large = edit(1, &"x".repeat(700 << 10), "r", 0);
    assert_eq!(store(5).run("a", large), Err(ChangeError::Exhausted));
}
