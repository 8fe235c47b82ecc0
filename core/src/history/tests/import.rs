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
