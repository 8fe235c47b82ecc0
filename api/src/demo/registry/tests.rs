#![expect(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeSet;

use super::{slots::EVICTION_MS_MAX, *};
use crate::{
    cluster::metadata_keys::{Keys, Writes},
    demo::{
        ids,
        limits::{ACCOUNTS_MAX, CHANNELS_MAX},
    },
};

/// The keys, the connected accounts, and a clock that advances with every change.
#[derive(Default)]
struct Store {
    keys: Keys,
    online: BTreeSet<Account>,
    now_ms: i64,
}

fn account(name: impl ToString) -> Subject {
    Subject::Account(name.to_string())
}

fn group(name: impl ToString) -> Subject {
    Subject::Group(name.to_string())
}

impl Store {
    /// Each account is named after its number.
    fn full() -> Self {
        let mut store = Self::default();
        for number in 1..=ACCOUNTS_MAX {
            assert_eq!(store.register(&account(number), &[]), number);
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

    /// The last known records of accounts.
    fn records(&self, users: &[Account]) -> Vec<Record> {
        let decode = |user: &Account| {
            serde_json::from_slice(self.keys.get(&format!("demo/account/{}", user.0)).unwrap())
        };
        users.iter().map(|user| decode(user).unwrap()).collect()
    }

    fn admit(&mut self, subject: &Subject, users: &[Account]) -> Result<Option<u8>, ApiError> {
        let users = self.records(users);
        self.apply(|slots| slots.admit(subject, &Vec::from_iter(&users), |it| Ok(it.number)))
    }

    fn evict_for(&mut self, subject: &Subject, users: &[Account]) -> Eviction {
        let (online, users) = (self.online.clone(), self.records(users));
        self.apply(|slots| slots.evict_for(subject, &Vec::from_iter(&users), &online))
    }

    /// Returns the slot's number.
    fn register(&mut self, subject: &Subject, users: &[Account]) -> u8 {
        self.admit(subject, users).unwrap().unwrap_or_else(|| {
            let eviction = self.evict_for(subject, users);
            self.apply(|slots| slots.free(&eviction));
            self.admit(subject, users).unwrap().unwrap()
        })
    }

    fn names_for(&self, user: Account) -> Vec<String> {
        self.plan(|slots| slots.names_for(user)).0.into_values().collect()
    }
}

#[test]
fn longest_idle_account_loses_its_person_chats_and_leaves_its_groups() {
    let (mut store, [first, second, third]) = (Store::full(), [1, 2, 3].map(Account));
    let chat = Subject::Chat(second, third);
    store.register(&chat, &[second, third]);
    store.register(&Subject::Chat(first, third), &[first, third]);
    let club = store.register(&group("club"), &[second, third]);
    store.apply(|slots| slots.touch(first, None));
    let chat = store.plan(|slots| slots.find(&chat).unwrap().channel()).0;

    let eviction = store.evict_for(&account("new"), &[]);
    assert_eq!(eviction.account, Some(second));
    assert_eq!((&eviction.closed, &eviction.left), (&vec![chat], &vec![ids::group(club)]));
    store.apply(|slots| slots.free(&eviction));
    assert_eq!(store.register(&account("new"), &[]), 2);
    assert_eq!(store.names_for(second), ["new"]);
    assert_eq!(store.names_for(third), ["club", "1", "3"]);
}

#[test]
fn flood_of_names_spares_connected_users_and_their_channels() {
    let (mut store, [ann, stranger]) = (Store::full(), [1, 2].map(Account));
    store.register(&group("club"), &[ann]);
    store.online.insert(ann);
    for number in 0..2 * usize::from(CHANNELS_MAX) {
        store.register(&account(format!("flood{number}")), &[stranger]);
        store.register(&group(number), &[stranger]);
    }
    assert_eq!(store.names_for(ann), ["club", "1"]);
    assert_eq!(store.keys.len(), usize::from(ACCOUNTS_MAX) + usize::from(CHANNELS_MAX) + 1);
}

#[test]
fn idle_connections_do_not_make_newcomers_evict_each_other() {
    let mut store = Store::full();
    store.online = Account::all().collect();
    assert_eq!(store.register(&account("newcomer"), &[]), 1);
    store.online.remove(&Account(1));
    assert_eq!(store.register(&account("stranger"), &[]), 2);
}

#[test]
fn queued_request_does_not_act_for_the_next_owner() {
    let mut store = Store::full();
    let old = store.records(&[Account(1)]);
    assert_eq!(store.register(&account("next"), &[]), 1);
    let open = |slots: &mut Slots| slots.admit(&group("club"), &Vec::from_iter(&old), |_| Ok(()));
    assert!(store.apply(open).is_err());
}

#[test]
fn slot_is_reserved_during_its_eviction_and_reclaimed_if_that_fails() {
    let mut store = Store::full();
    let interrupted = store.evict_for(&account("new"), &[]);
    assert_eq!(interrupted.account, Some(Account(1)));
    assert!(store.admit(&group("club"), &[Account(1)]).is_err());
    assert_eq!(store.register(&account(1), &[]), 2);

    store.now_ms += EVICTION_MS_MAX.cast_signed();
    Account::all().for_each(|user| store.apply(|slots| slots.touch(user, None)));
    let repeated = store.evict_for(&account("new"), &[]);
    assert_eq!(repeated.account, Some(Account(1)));
    store.apply(|slots| slots.free(&interrupted));
    assert_eq!(store.admit(&account("new"), &[]).unwrap(), None);
    store.apply(|slots| slots.free(&repeated));
    assert_eq!(store.admit(&account("new"), &[]).unwrap(), Some(1));
}

/// The two would use different slots, so only the version makes the later write fail.
#[test]
fn concurrent_claims_of_a_name_change_a_common_key() {
    let mut store = Store::default();
    let claim = |store: &Store| store.plan(|slots| slots.admit(&account(7), &[], |_| Ok(()))).1;
    let first = claim(&store);
    store.register(&account(0), &[]);
    assert!(claim(&store).iter().any(|(key, _)| first.iter().any(|(other, _)| key == other)));
}
