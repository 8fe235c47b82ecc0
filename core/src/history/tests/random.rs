//! Compares random batches with the model, as seen by new clients and by clients that keep cursors.

use proptest::prelude::*;
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng as _, SeedableRng};

use super::{
    model::{Entry, Model},
    *,
};

/// The last is not a member. Some are prefixes of others, which keys must tell apart.
const USERS: [&str; 4] = ["a", "a\0", "ab", "b"];

struct Rng(ChaCha8Rng);

impl Rng {
    fn below(&mut self, count: u64) -> u64 {
        self.0.next_u64() % count
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.0.next_u32() as usize % all.len()]
    }

    fn policy(&mut self) -> Policy {
        Policy { max_age: self.pick(&[0, 0, 15]), max_count: self.pick(&[0, 0, 6]) }
    }

    fn operation(&mut self, model: &Model) -> Operation {
        let mut any_seq = || (model.last_seq() + 1).saturating_sub(self.below(8)).max(1);
        let (through, other) = (any_seq(), any_seq().cast_signed());
        let (id, flag) = (through.cast_signed(), self.below(3) > 0);
        match self.below(50) {
            0..=13 => {
                edit(id, self.pick(&["x", "y"]), self.pick(&["1", "2", "3", "4"]), self.below(3))
            }
            14..=27 => react(id, self.pick(&["", "x", "y"])),
            28..=33 => Operation::Pin { id, is_pinned: flag },
            34..=37 => Operation::MarkRead { ids: vec![id, other] },
            38..=41 => Operation::Delete { ids: vec![id, other], for_all: !flag },
            42..=43 => revoke([id, other]),
            44 => Operation::Clear { through },
            45 => Operation::Trim { through, dry_run: flag },
            46 => Operation::SetPolicy(flag.then(|| self.policy())),
            47 => Operation::Erase { keep_messages: flag, after: 0 },
            _ => Operation::Maintain { cluster: self.policy(), through: u64::MAX },
        }
    }
}

/// What a client has learned from the feeds.
#[derive(Default)]
struct Client {
    cursors: [u64; 4],
    updates: BTreeMap<u64, Message>,
    extras: BTreeMap<u64, ExtraItem>,
    pins: BTreeMap<u64, bool>,
    reactions: BTreeMap<u64, BTreeMap<String, String>>,
}

impl Client {
    fn sync(&mut self, store: &Fixture, uid: &str, limit: u32) {
        let updates = store.sync_updates(uid, &mut self.cursors[0], limit);
        self.updates.extend(distinct(updates.into_iter().map(|item| (item.seq(), item.into()))));
        // Numeric cursors resume from the last item.
        let advance =
            |cursor: &mut u64, counter| assert!(std::mem::replace(cursor, counter) < counter);
        let [_, mut extras, mut pins, mut reactions] = self.cursors;
        let extras = store.sync_extras(uid, &mut extras, limit);
        extras.iter().for_each(|item| advance(&mut self.cursors[1], item.counter));
        self.extras.extend(distinct(extras.into_iter().map(|item| (item.seq, item))));
        let pins = store.sync_pins(uid, &mut pins, limit);
        pins.iter().for_each(|item| advance(&mut self.cursors[2], item.counter));
        self.pins.extend(distinct(pins.iter().map(|item| (item.seq, item.message.is_some()))));
        for item in store.sync_reactions(uid, &mut reactions, limit) {
            advance(&mut self.cursors[3], item.counter);
            let reactions = self.reactions.entry(item.message_id.cast_unsigned()).or_default();
            let emoji = if item.is_deleted { String::new() } else { item.emoji };
            reactions.insert(item.uid.to_string(), emoji);
        }
    }

    fn check(&self, uid: &str, seq: u64, entry: &Entry) {
        let (version, is_hidden) = (entry.revision.version, entry.hidden_from.contains(uid));
        assert_eq!(self.updates.get(&seq).map(Message::version), (version > 0).then_some(version));
        assert_eq!(self.pins.get(&seq).copied(), entry.pin);
        assert_eq!(self.reactions.get(&seq).cloned().unwrap_or_default(), entry.reactions);
        let is_listed = version > 0 || is_hidden || entry.pin.is_some() || entry.has_receipt;
        assert_eq!(self.extras.contains_key(&seq), is_listed);
        let Some(extra) = self.extras.get(&seq) else { return };
        let is_deleted = entry.revision.is_deleted || is_hidden;
        assert_eq!(extra.revision, Revision { is_deleted, ..entry.revision.clone() });
        assert_eq!(extra.is_pinned, entry.pin == Some(true));
        let is_edited = version > 0 && !is_hidden && !entry.is_tombstone();
        assert_eq!(extra.edited_payload.as_ref(), is_edited.then_some(&entry.payload));
    }
}

fn distinct<T>(items: impl Iterator<Item = (u64, T)>) -> BTreeMap<u64, T> {
    let mut by_seq = BTreeMap::new();
    items.for_each(|(seq, item)| {
        assert!(by_seq.insert(seq, item).is_none(), "{seq} is listed twice")
    });
    by_seq
}

fn send(rng: &mut Rng, store: &mut Fixture, model: &mut Model) {
    store.send(|message| {
        message.from = rng.pick(&USERS).into();
        message.setting = rng.pick(&[0, setting::RECEIPT]);
        message.flags = rng.pick(&[0, 0, 0, flag::RED_DOT, flag::SYNC_ONCE]);
        expire_in(message, rng.pick(&[0, 0, 0, 4, 20]));
        if rng.below(6) == 0 {
            make_stream(message);
        }
        let Message { seq, from, setting, flags, timestamp, expire, payload, .. } = message.clone();
        let from = from.to_string();
        let entry = Entry { from, setting, flags, timestamp, expire, payload, ..Entry::default() };
        model.entries.insert(seq, entry);
    });
}

fn check_user(store: &Fixture, model: &Model, uid: &str, client: &mut Client, limit: u32) {
    let (floor, mut new) = (model.floor_of(uid), Client::default());
    assert_eq!(user_floor(store, &store.id(), uid).unwrap().max(store.state.floor), floor);
    client.sync(store, uid, limit);
    new.sync(store, uid, limit);
    let seqs = new.updates.keys().chain(new.extras.keys());
    assert!(seqs.chain(new.reactions.keys()).all(|seq| *seq > floor));
    assert!(
        new.pins.iter().all(|(seq, is_pinned)| *seq > floor || (*seq <= model.floor && !is_pinned))
    );
    // A user's own floor removes no pin from the feed; responses report that floor instead.
    let own_floor = user_floor(store, &store.id(), uid).unwrap();
    for (seq, _) in client.pins.range(own_floor + 1..).filter(|(_, is_pinned)| **is_pinned) {
        let stored = store.messages.get(seq);
        assert!(*seq > model.floor && !stored.unwrap().is_tombstone(), "{seq} is still pinned");
    }
    let hidden = hidden_seqs(store, &store.id(), uid, 0..=u64::MAX).unwrap();
    for (seq, entry) in model.entries.range(floor + 1..) {
        new.check(uid, *seq, entry);
        // Expiry moves no feed row but a pin's.
        if !store.messages[seq].is_expired(store.time().quorum_ms) {
            client.check(uid, *seq, entry);
        }
        assert_eq!(hidden.contains(seq), entry.hidden_from.contains(uid));
        let payload = if hidden.contains(seq) { TOMBSTONE_PAYLOAD } else { &entry.payload };
        assert!(new.updates.get(seq).is_none_or(|message| message.payload == payload));

        let has_read = |uid: &str| uid != entry.from && model.receipts.get(uid) >= Some(seq);
        let is_counted = |uid: &&Name| ***uid != entry.from && model.floor_of(uid) < *seq;
        let others = store.members.iter().filter(is_counted).cloned();
        let (readers, rest): (Vec<_>, Vec<_>) = others.partition(|uid| has_read(uid));
        let [read_count, unread_count] =
            [&readers, &rest].map(|uids| u32::try_from(uids.len()).unwrap());
        let page = store.query(&Query::Receipt { channel: store.id(), id: seq.cast_signed() });
        assert_eq!(page, Ok(Page::Receipt { readers, unread_count }));
        if let Some(extra) = new.extras.get(seq) {
            let has_setting = entry.setting & setting::RECEIPT != 0;
            let expected =
                if has_setting { (has_read(uid), read_count, unread_count) } else { (false, 0, 0) };
            assert_eq!((extra.is_read, extra.read_count, extra.unread_count), expected);
        }
    }
}

fn check_device(store: &Fixture, model: &Model, uid: &str, device: &sync::Device) {
    let visible = Vec::from_iter(model.entries.range(model.floor_of(uid) + 1..));
    assert!((visible.len().min(4)..=visible.len()).contains(&device.messages.len()));
    for (seq, entry) in visible.into_iter().rev().take(device.messages.len()) {
        let (message, details) = &device.messages[seq];
        if store.messages[seq].is_expired(store.time().quorum_ms) {
            continue;
        }
        if entry.hidden_from.contains(uid) || entry.is_tombstone() {
            assert_eq!((&*message.payload, details), (TOMBSTONE_PAYLOAD, &Details::default()));
            continue;
        }
        let count = |emoji: &str| ReactionCount {
            emoji: emoji.into(),
            count: entry.reactions.values().filter(|it| *it == emoji).count() as u64,
            is_own: entry.reactions.get(uid).is_some_and(|it| it == emoji),
        };
        let readers = USERS
            .iter()
            .filter(|uid| **uid != entry.from && model.receipts.get(**uid) >= Some(seq));
        let expected = Details {
            reactions: ["x", "y"].map(count).into_iter().filter(|it| it.count > 0).collect(),
            is_pinned: entry.pin == Some(true),
            read_count: if entry.setting & setting::RECEIPT == 0 {
                0
            } else {
                readers.count() as u64
            },
        };
        assert_eq!((&message.payload, details), (&entry.payload, &expected), "{seq}");
    }
}

/// After maintenance, the stored messages are exactly the model's.
fn check_stored(store: &Fixture, model: &Model) {
    assert!(store.messages.keys().eq(model.entries.keys()));
    for (message, entry) in store.messages.values().zip(model.entries.values()) {
        assert_eq!(message.payload, entry.payload);
        assert_eq!(*message.revision.clone().unwrap_or_default(), entry.revision);
        let stream = store.streams.get(&message.client_msg_no);
        assert!(stream.is_none_or(|(_, is_closed)| *is_closed == entry.is_tombstone()));
    }
}

fn run(seed: u64) {
    let (mut rng, mut model) = (Rng(ChaCha8Rng::seed_from_u64(seed)), Model::default());
    let mut store = Fixture::default();
    store.members.extend(USERS[..3].iter().copied().map(Name::from));
    let mut clients = BTreeMap::<&str, Client>::new();
    let mut devices = BTreeMap::<&str, sync::Device>::new();
    let upgrade_step = rng.below(40);
    for step in 0..60 {
        store.has_previous_format = step < upgrade_step;
        store.elapsed_ms += rng.below(1_500).cast_signed();
        model.set_time(store.time().now_ms);
        (0..rng.below(2)).for_each(|_| send(&mut rng, &mut store, &mut model));
        let batch: Vec<_> =
            (0..=rng.below(10)).map(|_| (rng.pick(&USERS), rng.operation(&model))).collect();
        let (stream_count, mut is_finished) = (store.streams.len(), true);
        let results = store.run_all(&batch);
        for ((actor, operation), result) in batch.iter().zip(results) {
            let expected = model.run(actor, operation);
            // A patch that deletes streams leaves the search for orphans to the next step.
            is_finished = store.streams.len() == stream_count
                || !matches!(operation, Operation::Maintain { .. })
                || !matches!(result, Ok(Changed::Step { next: Some(_) }));
            if is_finished {
                assert_eq!(result, expected, "{operation:?}");
            }
            if matches!(operation, Operation::Erase { .. }) {
                clients.remove(actor);
            }
        }
        assert!(
            !is_finished || store.plan(&batch[batch.len() - 1..]).unwrap().patch.is_none(),
            "a retry wrote rows"
        );
        if rng.below(8) == 0 {
            let cluster = rng.policy();
            store.maintain(cluster);
            model.maintain(cluster);
            check_stored(&store, &model);
            assert_eq!(store.due(cluster), []);
        }
        let uid = rng.pick(&USERS);
        if uid != "b" {
            let device = devices.entry(uid).or_default();
            device.sync(&store, uid, 4);
            check_device(&store, &model, uid, device);
        }
        check_user(&store, &model, uid, clients.entry(uid).or_default(), rng.pick(&[1, 2, 100]));
    }
    assert!(store.events.iter().map(|event| (event.kind, event.seq)).eq(model.events));
    assert!(store.events.is_sorted_by(|a, b| a.counter < b.counter));
    store.assert_sweeps_clean();
    USERS.iter().for_each(|uid| store.erase(uid, false));
    assert!(!store.tags().contains('u'));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    /// A failure prints the seed to pass to `run`.
    #[test]
    fn random_batches_match_the_model(seed in any::<u64>().no_shrink()) {
        run(seed);
    }
}
