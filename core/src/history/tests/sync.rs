//! The limits of a sync. `random` compares its results with the model.

use proptest::prelude::*;

use super::*;
use crate::model::id::RaftGroupId;

#[derive(Default)]
pub(super) struct Device {
    cursor: Option<SyncCursor>,
    pub(super) messages: BTreeMap<u64, (Message, Details)>,
}

impl Device {
    /// Returns whether each call was a reset, and its message count.
    pub(super) fn sync(&mut self, store: &Fixture, uid: &str, count: u64) -> Vec<(bool, usize)> {
        let delta = self.fetch(store, uid, count).unwrap();
        let mut calls = vec![(delta.is_reset, delta.messages.len())];
        self.messages.retain(|seq, _| !delta.is_reset && *seq > delta.cursor.floor);
        let oldest = self.messages.keys().next().copied().unwrap_or(0);
        let messages = delta.messages.into_iter().filter(|(message, _)| message.seq() >= oldest);
        self.messages.extend(messages.map(|(it, details)| (it.seq(), (it.into(), details))));
        let scope = (1, uid, &store.id());
        self.cursor = SyncCursor::from_bytes(&delta.cursor.to_bytes(scope), scope);
        if delta.has_more {
            calls.extend(self.sync(store, uid, count));
        }
        calls
    }

    fn fetch(&self, store: &Fixture, uid: &str, reset_count: u64) -> Option<ChatDelta> {
        let chats = vec![(store.id(), self.cursor.clone())];
        let query = SyncQuery {
            raft_group: RaftGroupId(0),
            reader: uid.into(),
            reset_count,
            chats,
            is_for_previous_release: false,
        };
        let Ok(Page::Chats(mut deltas)) = store.query(&Query::Sync(Box::new(query))) else {
            panic!()
        };
        deltas.remove(0).map(|(delta, _)| delta)
    }
}

fn chat(count: u64, customize: impl Fn(&mut Message)) -> (Fixture, Device) {
    (Fixture { members: vec!["b".into()], ..Fixture::with(count, customize) }, Device::default())
}

#[test]
fn over_200_differences_reset_the_chat() {
    let (mut store, mut device) = chat(30, |_| {});
    assert_eq!(device.sync(&store, "b", 20), [(true, 20)]);
    assert_eq!(device.fetch(&store, "outsider", 20), None);
    for (count, emoji, expected) in
        [(0, "", (false, 0)), (199, "x", (false, 200)), (200, "y", (true, 20))]
    {
        (0..count).for_each(|_| store.send(|_| {}));
        store.run("a", react(30, emoji)).unwrap();
        assert_eq!(device.sync(&store, "b", 20), [expected]);
    }
}

#[test]
fn large_delta_continues_in_the_next_call() {
    let text = "x".repeat(900_000);
    let (mut store, mut device) = chat(5, |message| message.payload = text.clone().into());
    assert_eq!(device.sync(&store, "b", 20), [(true, 2), (false, 2), (false, 1)]);
    for operation in [react(4, "x"), pin(2), pin(5), pin(1), pin(4), pin(3)] {
        store.run("a", operation).unwrap();
    }
    store.send(|_| {});
    assert_eq!(device.sync(&store, "b", 20), [(false, 2); 3]);
    assert_eq!(device.messages.values().filter(|(_, details)| details.is_pinned).count(), 5);
}

#[test]
fn unpublished_receipts_reset_the_chat() {
    let (mut store, mut device) = chat(150, |message| message.setting = setting::RECEIPT);
    device.sync(&store, "b", 200);
    store.run("b", mark_read(150)).unwrap();
    assert_eq!(device.sync(&store, "b", 200), [(true, 150)]);
    assert!(device.messages.values().all(|(_, details)| details.read_count == 1));
    assert_eq!(device.sync(&store, "b", 200), [(false, 0)]);
}

#[test]
fn too_many_unfinished_streams_reset_the_chat_once() {
    let (mut store, mut device) = chat(199, make_stream);
    assert_eq!(device.sync(&store, "b", 200), [(true, 199)]);
    for expected in [(false, 1), (true, 20), (false, 1)] {
        store.send(make_stream);
        assert_eq!(device.sync(&store, "b", 20), [expected]);
    }
    assert_eq!(device.sync(&store, "b", 20), [(false, 0)]);
}

/// The reactions of the first message, and the rows that a new device's sync passes.
fn sync_reactions(store: &Fixture) -> (Vec<ReactionCount>, usize) {
    let (mut device, before) = (Device::default(), store.scanned.get());
    device.sync(store, "b", 20);
    (device.messages[&1].1.reactions.clone(), store.scanned.get() - before)
}

#[test]
fn sync_reads_as_much_for_2000_reactions_as_for_one() {
    let (mut store, _) = chat(1, |_| {});
    let count = |emoji: &str, count, is_own| ReactionCount { emoji: emoji.into(), count, is_own };
    store.run("b", react(1, "x")).unwrap();
    let (reactions, row_count) = sync_reactions(&store);
    assert_eq!(reactions, [count("x", 1, true)]);
    for number in 1..2_000 {
        store.run(&number.to_string(), react(1, ["x", "y"][number % 2])).unwrap();
    }
    let expected = vec![count("x", 1_000, true), count("y", 1_000, false)];
    assert_eq!(sync_reactions(&store), (expected, row_count));
}

#[test]
fn reactions_stay_exact_beyond_the_counted_emojis() {
    let (mut store, _) = chat(1, |_| {});
    let uids = Vec::from_iter((0..COUNTED_EMOJIS_MAX + 2).map(|number| format!("{number:03}")));
    let emojis = |store: &Fixture| {
        let reactions = sync_reactions(store).0;
        assert!(reactions.iter().all(|it| it.count == 1));
        Vec::from_iter(reactions.into_iter().map(|it| it.emoji))
    };
    for (index, uid) in uids.iter().enumerate() {
        store.run(uid, react(1, uid)).unwrap();
        assert_eq!(emojis(&store), uids[..=index]);
    }
    for (index, uid) in uids.iter().enumerate() {
        let before = store.scanned.get();
        store.run(uid, react(1, "")).unwrap();
        assert!(store.scanned.get() - before < 10, "the change counted the reactions");
        assert_eq!(emojis(&store), uids[index + 1..]);
    }
}

#[test]
fn erasure_leaves_no_emoji_in_the_counts() {
    let (mut store, _) = chat(3, |message| expire_in(message, (message.seq == 3).into()));
    for id in 1..=3 {
        store.run("b", react(id, "secret")).unwrap();
    }
    store.run("a", revoke([2])).unwrap();
    store.elapsed_ms += 2_000;
    store.maintain(UNLIMITED);
    store.erase("b", true);
    let mut values = store.extras.values().flatten();
    assert!(!values.any(|value| String::from_utf8_lossy(value).contains("secret")));
}

proptest! {
    #[test]
    fn cursor_is_valid_only_unchanged_and_in_its_scope(
        [seq, counter, floor, own_seq, read_to] in any::<[u64; 5]>(),
        (streams, is_listed, at) in any::<(Vec<(u64, u64)>, bool, prop::sample::Index)>(),
        (is_displaced, members_version, settings_digest) in (any::<bool>(), 0..2u64, 0..2u64),
    ) {
        let is_displaced = is_displaced && !is_listed;
        let cursor =
            SyncCursor { seq, counter, floor, own_seq, streams, read_to, is_listed, is_displaced, members_version, settings_digest };
        let mut bytes = cursor.to_bytes((1, "ab", &ChannelId::new("g", 2)));
        let decode = |bytes: &[u8], (epoch, uid, id, kind): (u64, &str, &str, u8)| {
            SyncCursor::from_bytes(bytes, (epoch, uid, &ChannelId::new(id, kind)))
        };
        prop_assert_eq!(decode(&bytes, (1, "ab", "g", 2)), Some(cursor));
        for scope in [(2, "ab", "g", 2), (1, "a", "bg", 2), (1, "ab", "h", 2), (1, "ab", "g", 3)] {
            prop_assert_eq!(decode(&bytes, scope), None);
        }
        *at.get_mut(&mut bytes) ^= 1;
        prop_assert_eq!(decode(&bytes, (1, "ab", "g", 2)), None);
    }
}
