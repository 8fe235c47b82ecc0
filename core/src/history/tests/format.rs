//! The stored form of extra rows.

use proptest::prelude::*;

use super::*;
use crate::history::values::{Reaction, Skipped, Value};

/// A channel with every kind of row that two messages can have.
fn sample(has_previous_format: bool) -> Fixture {
    let mut store = Fixture::with(2, |message| expire_in(message, 100));
    store.has_previous_format = has_previous_format;
    let changes = [
        edit(1, "one", "r1", 0),
        edit(1, "two", "r2", 1),
        react(1, "x"),
        react(2, "y"),
        pin(1),
        hide([2]),
        revoke([2]),
        mark_read(2),
        Operation::Clear { through: 1 },
    ];
    assert!(store.run_all(&changes.map(|operation| ("b", operation))).iter().all(Result::is_ok));
    store
}

#[test]
fn encoding_is_stable() {
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let rows = sample(true).extras.into_iter().map(|(key, value)| {
        format!("{}{}\t{}\n", char::from(key[0]), hex(&key[1..]), hex(&value.unwrap()))
    });
    assert_eq!(rows.collect::<String>(), include_str!("rows.tsv"));
    let skipped = Skipped { after: 2, through: 3, counter: 4 }.encode();
    assert_eq!([hex(&keys::skipped_receipts("b")), hex(&skipped)], ["7362", "01020304"]);
    let key = keys::Part::ReactionCounts.key(1);
    let counts = sample(false).extras[&*key].clone().unwrap();
    assert_eq!([hex(&key), hex(&counts)], ["4d000000000000000104", "0101017801"]);
}

/// Reads every row, and returns the first error.
fn read_all(store: &Fixture) -> StoreResult<()> {
    let feed = Feed { channel: store.id(), reader: "a".into(), after: 0, limit: 9 };
    for kind in [Query::Updates, Query::Extras, Query::Reactions, Query::Pins] {
        query(store, &kind(feed.clone()), store.time())?.unwrap();
    }
    let maintain = ("", Operation::Maintain { cluster: UNLIMITED, through: 0 });
    let erase = ("b", Operation::Erase { keep_messages: false, after: 0 });
    store.plan(&[("c", react(1, "z")), ("b", edit(1, "3", "r3", 2)), maintain.clone(), erase])?;
    store.plan(&[("b", revoke([1])), ("", trim(2)), maintain]).map(drop)
}

proptest! {
    #[test]
    fn values_round_trip_and_reject_other_lengths_and_versions(
        counter: u64, created_ms: i64, is_deleted: bool, uid: String, emoji: String
    ) {
        let reaction = Reaction { counter, created_ms, is_deleted, uid, emoji };
        let bytes = reaction.encode();
        prop_assert_eq!(Reaction::decode(&bytes), Ok(reaction));
        prop_assert!((0..bytes.len()).all(|size| Reaction::decode(&bytes[..size]).is_err()));
        prop_assert!(Reaction::decode(&[&bytes[..], &[0]].concat()).is_err());
        prop_assert!(Reaction::decode(&[&[2], &bytes[1..]].concat()).is_err());
    }

    #[test]
    fn corrupt_row_never_panics(
        row: prop::sample::Index,
        at: prop::sample::Index,
        number in prop_oneof![0..4_u64, Just(u64::MAX), any::<u64>()],
        is_in_key: bool,
    ) {
        let mut store = sample(false);
        store.extras.retain(|_, value| value.is_some());
        let mut key = store.extras.keys().nth(row.index(store.extras.len())).unwrap().clone();
        let mut value = store.extras.remove(&key).unwrap().unwrap().to_vec();
        let bytes = if is_in_key { &mut key } else { &mut value };
        let at = at.index(bytes.len());
        bytes.splice(at..=at, number.encode().slice(1..));
        fuzz_row(&key, &value);
        store.extras.insert(key, Some(value.into()));
        prop_assert!(read_all(&store).err().is_none_or(|error| error == values::corrupt()));
    }
}
