#![expect(clippy::unwrap_used, reason = "tests")]

use jindou_core::model::channel_info::kind;

use super::*;
use crate::{
    cluster::metadata_keys::{Keys, Writes},
    demo::limits::{ACCOUNTS_MAX, CHANNELS_MAX, EVICTION_BURST, EVICTION_INTERVAL_MS},
};

/// The keys, and a clock that advances with every change.
#[derive(Default)]
struct Store {
    keys: Keys,
    now_ms: i64,
}

fn account(number: usize) -> Subject {
    Subject::Account(format!("u{number}").into())
}

fn channel(id: &str, channel_kind: u8) -> Subject {
    Subject::Channel(id.into(), channel_kind)
}

impl Store {
    fn full() -> Self {
        let mut store = Self::default();
        for number in 0..ACCOUNTS_MAX {
            assert_eq!(store.register(&account(number)), Some(vec![]));
        }
        store
    }

    fn plan<T>(&self, change: impl FnOnce(&mut Slots) -> T) -> (T, Writes) {
        let mut slots = Slots::decode(&self.keys, self.now_ms);
        (change(&mut slots), slots.into_writes())
    }

    fn apply<T>(&mut self, change: impl FnOnce(&mut Slots) -> T) -> T {
        self.now_ms += 1;
        let (value, writes) = self.plan(change);
        self.keys.extend(writes.into_iter().map(|(key, value)| (key, value.into())));
        self.keys.retain(|_, value| !value.is_empty());
        value
    }

    fn admit(&mut self, subject: &Subject) -> Option<Admission<()>> {
        self.admit_for(subject, Purpose::Login)
    }

    fn admit_for(&mut self, subject: &Subject, purpose: Purpose) -> Option<Admission<()>> {
        self.apply(|slots| slots.admit(subject, purpose, |_| Ok(()))).ok()
    }

    /// Returns what was evicted, or `None` if the subject was rejected.
    fn register(&mut self, subject: &Subject) -> Option<Vec<Subject>> {
        let Admission::AfterEvicting(evicted) = self.admit(subject)? else { return Some(vec![]) };
        evicted.iter().for_each(|subject| self.apply(|slots| slots.free(subject)));
        assert_eq!(self.admit(subject), Some(Admission::Admitted(())));
        Some(evicted)
    }
}

#[test]
fn longest_idle_account_is_evicted_with_its_person_chats() {
    let mut store = Store::full();
    let own = channel("u2@u1", kind::PERSON);
    for subject in [&own, &channel("u2@u11", kind::PERSON), &channel("u1", kind::GROUP)] {
        store.register(subject).unwrap();
    }
    store.apply(|slots| slots.touch(&account(0)));
    assert_eq!(store.register(&account(ACCOUNTS_MAX)), Some(vec![account(1), own]));
}

#[test]
fn channels_have_their_own_cap() {
    let (mut store, group) = (Store::full(), |number| channel(&format!("g{number}"), kind::GROUP));
    for number in 0..CHANNELS_MAX {
        assert_eq!(store.register(&group(number)), Some(vec![]));
    }
    assert_eq!(store.register(&group(CHANNELS_MAX)), Some(vec![group(0)]));
    assert_eq!(store.keys.len(), ACCOUNTS_MAX + CHANNELS_MAX + 1);
}

#[test]
fn interrupted_eviction_is_completed_before_any_name_is_added() {
    let mut store = Store::full();
    let pending = Some(Admission::AfterEvicting(vec![account(0)]));
    assert_eq!(store.admit(&account(ACCOUNTS_MAX)), pending);
    store.apply(|slots| slots.touch(&account(0)));
    for subject in [account(0), account(ACCOUNTS_MAX + 1), channel("g", kind::GROUP)] {
        assert_eq!(store.admit(&subject), pending);
    }
    assert_eq!(store.admit(&account(1)), Some(Admission::Admitted(())));
}

#[test]
fn evictions_are_rate_limited_but_existing_accounts_are_not() {
    let mut store = Store::full();
    let admitted = (1_000..).take_while(|number| store.register(&account(*number)).is_some());
    assert_eq!(i64::try_from(admitted.count()), Ok(EVICTION_BURST));
    assert_eq!(store.register(&account(ACCOUNTS_MAX - 1)), Some(vec![]));
    store.now_ms += EVICTION_INTERVAL_MS;
    assert!(store.register(&account(2_000)).is_some());
    assert_eq!(store.register(&account(2_001)), None);
}

#[test]
fn writing_to_a_name_does_not_postpone_its_eviction() {
    let mut store = Store::full();
    assert_eq!(store.admit_for(&account(0), Purpose::Address), Some(Admission::Admitted(())));
    assert_eq!(store.register(&account(ACCOUNTS_MAX)), Some(vec![account(0)]));
}

#[test]
fn opening_chats_leaves_the_evictions_of_logins() {
    let mut store = Store::full();
    let mut number = 1_000;
    while let Some(admission) = store.admit_for(&account(number), Purpose::Address) {
        match admission {
            Admission::Admitted(()) => number += 1,
            Admission::AfterEvicting(evicted) => {
                evicted.iter().for_each(|subject| store.apply(|slots| slots.free(subject)));
            }
        }
    }
    assert_eq!(i64::try_from(number - 1_000), Ok(EVICTION_BURST));
    assert!(store.register(&account(2_000)).is_some());
}

/// The two would use different keys, so only the header makes the later write fail.
#[test]
fn concurrent_claims_of_a_name_change_a_common_key() {
    let mut store = Store::default();
    let claim = |store: &Store| {
        store.plan(|slots| slots.admit(&account(7), Purpose::Login, |_| Ok(())).is_ok()).1
    };
    let first = claim(&store);
    store.register(&account(0)).unwrap();
    assert!(claim(&store).iter().any(|(key, _)| first.iter().any(|(other, _)| key == other)));
}
