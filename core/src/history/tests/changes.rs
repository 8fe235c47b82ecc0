//! Validation and limits. [`super::random`] covers how operations combine.

use super::*;

const EXHAUSTED: ChangeResult = Err(ChangeError::Exhausted);

#[test]
fn invalid_changes_are_rejected() {
    let mut store = Fixture::with(101, |_| ());
    let long = |size_max: usize| "x".repeat(size_max + 1);
    let long_actor = long(ACTOR_SIZE_MAX);
    let changes = [
        ("a", edit(1, "", "r", 0)),
        ("a", edit(1, &long(FRAME_SIZE_MAX), "r", 0)),
        ("a", edit(1, "new", "", 0)),
        ("a", edit(1, "new", &long(REQUEST_ID_SIZE_MAX), 0)),
        ("a", revoke([])),
        ("a", revoke(1..=101)),
        ("a", revoke(1..=1_000)),
        ("a", react(1, &long(EMOJI_SIZE_MAX))),
        ("a", trim(0)),
        ("a", Operation::Clear { through: 0 }),
        ("", Operation::Clear { through: 1 }),
        ("", hide([1])),
        ("", react(1, "x")),
        ("", mark_read(1)),
        (&*long_actor, pin(1)),
        (SYSTEM_UID, Operation::Erase { keep_messages: false, after: 0 }),
    ];
    assert_eq!(store.run_all(&changes), vec![Err(ChangeError::Invalid); changes.len()]);
}

#[test]
fn only_erasure_changes_the_command_log() {
    let mut store = Fixture::with(1, |message| message.flags = flag::SYNC_ONCE);
    store.channel = Some(ChannelId::new("g____cmd", 2));
    for operation in [edit(1, "new", "r", 0), revoke([1]), hide([1]), pin(1), react(1, "x")] {
        assert_eq!(store.run("a", operation), Err(ChangeError::NotUpdatable));
    }
    store.erase("a", false);
    assert_eq!(store.messages[&1].payload, TOMBSTONE_PAYLOAD);
}

#[test]
fn every_message_in_a_history_can_be_removed() {
    let kinds = [(flag::SYNC_ONCE, 0), (0, setting::STREAM), (0x0f, u8::MAX)];
    for (kind, (flags, setting)) in (1..=13).flat_map(|kind| kinds.map(|bits| (kind, bits))) {
        let mut store = Fixture::with(5, |message| {
            (message.flags, message.setting) = (flags, setting);
            expire_in(message, u32::from(message.seq == 3));
            message.from = if message.seq == 4 { "erased" } else { "a" }.into();
        });
        store.channel = Some(ChannelId::new("a@b", kind));
        assert_eq!(store.run("a", edit(1, "new", "r", 0)), Err(ChangeError::NotUpdatable));
        let delete = Operation::Delete { ids: vec![2], for_all: true };
        let changes = [revoke([1]), delete, hide([5])].map(|operation| ("b", operation));
        assert_eq!(store.run_all(&changes), [DONE, DONE, DONE]);
        store.elapsed_ms = 1_000;
        store.maintain(UNLIMITED);
        store.erase("erased", false);
        assert!(store.messages.range(..5).all(|(_, message)| message.payload == TOMBSTONE_PAYLOAD));
        assert_eq!(hidden_seqs(&store, &store.id(), "b", 0..=9), Ok(vec![5]));
    }
}

#[test]
fn stream_without_an_anchor_is_removed_only_with_a_message_of_its_sender() {
    for (sender, is_closed) in [("bot", false), ("a", true), ("", true)] {
        let mut store = Fixture::with(1, |message| message.client_msg_no = "same".into());
        store.streams.insert("same".into(), (0, false));
        store.stream_origins.insert("same".into(), (sender.into(), START_MS + 1_000));
        assert_eq!(store.run("a", revoke([1])), DONE);
        assert_eq!(store.streams["same"], (0, is_closed), "{sender:?}");
        store.run("", trim(1)).unwrap();
        store.maintain(UNLIMITED);
        assert_eq!(store.streams.is_empty(), is_closed, "{sender:?}");
    }
}

/// Every member learns the number from the first event.
#[test]
fn stream_without_a_sender_is_not_removed_with_a_later_message_of_a_user() {
    let first_event_ms = START_MS + 500;
    for (from, delay_ms, id_lead_ms, is_removed) in [
        ("a", 2_000, 0, false),
        ("a", 5, 0, false),
        ("a", -5, 0, true),
        ("a", -5, 9_000, true),
        (SYSTEM_UID, 2_000, 0, true),
    ] {
        let sent_ms = first_event_ms + delay_ms;
        let mut store = Fixture::with(1, |message| {
            (message.from, message.client_msg_no) = (from.into(), "same".into());
            message.id = (sent_ms + id_lead_ms - crate::model::id::MESSAGE_EPOCH_MS) << 22;
            message.timestamp = sent_ms / 1000;
        });
        store.streams.insert("same".into(), (0, false));
        store.stream_origins.insert("same".into(), ("".into(), first_event_ms));
        assert_eq!(store.run(from, revoke([store.messages[&1].id])), DONE);
        assert_eq!(store.streams["same"], (0, is_removed), "{from} after {delay_ms} ms");
    }
}

#[test]
fn tombstone_loses_topic_and_only_its_own_stream() {
    let mut store = Fixture::with(2, |message| {
        message.setting = setting::STREAM | setting::TOPIC | setting::RECEIPT;
        (message.client_msg_no, message.topic) = ("same".into(), "topic".into());
    });
    assert_eq!(store.run("b", revoke([1])), DONE);
    assert_eq!((store.messages[&1].setting, &*store.messages[&1].topic), (setting::RECEIPT, ""));
    assert_eq!(store.streams["same"], (2, false));
    assert_eq!(store.run("b", revoke([2])), DONE);
    assert_eq!(store.streams["same"], (2, true));
    store.assert_sweeps_clean();
}

#[test]
fn superseded_edit_is_remembered_for_the_window() {
    let mut store = Fixture::with(1, |_| ());
    let first = store.run("a", edit(1, "marker 1", "r1", 0)).unwrap();
    store.run("a", edit(1, "marker 2", "r2", 1)).unwrap();
    assert!(!format!("{:?}", store.extras).contains("marker"));
    store.elapsed_ms = WINDOW_MS;
    store.maintain(UNLIMITED);
    assert_eq!(store.run("a", edit(1, "marker 1", "r1", 0)), Ok(first));
    store.elapsed_ms += 1_000;
    store.maintain(UNLIMITED);
    assert_eq!(store.run("a", edit(1, "marker 1", "r1", 0)), Err(ChangeError::VersionConflict));
    assert_eq!(store.tags(), "CMUX");
}

#[test]
fn large_changes_are_split_over_patches_and_pages() {
    let mut store = Fixture::with(6, |_| ());
    let text = "x".repeat(FRAME_SIZE_MAX);
    let edits: Vec<_> = (1..=6).map(|id| ("a", edit(id, &text, "r", 0))).collect();
    assert!(store.run_all(&edits).iter().all(Result::is_ok));
    let feed = Feed { channel: store.id(), reader: "a".into(), after: 0, limit: 100 };
    let Ok(Page::Updates(page)) = store.query(&Query::Updates(feed)) else { panic!() };
    assert_eq!((page.items.len(), page.has_more), (1, true));

    let mut store = Fixture::with(100, |message| message.client_msg_no = text[..60_000].into());
    assert_eq!(store.run("a", revoke(1..=100)), Err(ChangeError::Invalid));
    store.erase("a", false);
    assert!(store.messages.values().all(|message| message.is_deleted()));
}

#[test]
fn recall_at_the_reaction_limit_is_small_and_reports_every_reaction() {
    let mut store = Fixture::with(1, |_| ());
    let uids: Vec<_> = (0..REACTIONS_MAX).map(|n| n.to_string()).collect();
    let changes: Vec<_> = uids.iter().map(|uid| (&**uid, react(1, "x"))).collect();
    assert!(store.run_all(&changes).iter().all(Result::is_ok));
    let late = ("late", react(1, "x"));
    let changes = [late.clone(), ("0", react(1, "y")), ("1", react(1, "")), late];
    assert_eq!(store.run_all(&changes), [EXHAUSTED, DONE, DONE, DONE]);

    let mut cursor = store.state.counter;
    assert_eq!(store.plan(&[("a", revoke([1]))]).unwrap().patch.unwrap().extras.len(), 6);
    assert_eq!(store.run("a", revoke([1])), DONE);
    store.scanned.take();
    let removed = store.sync_reactions("a", &mut cursor, 1_000);
    assert!(removed.len() == uids.len() && removed.iter().all(|item| item.is_deleted));
    assert!(store.scanned.get() < 2 * uids.len());
    assert_eq!(store.sync_reactions("a", &mut 0, 200).len(), uids.len() + 1);
    store.assert_sweeps_clean();
}

#[test]
fn removed_messages_do_not_count_as_pins() {
    let mut store = Fixture::with(104, |message| expire_in(message, u32::from(message.seq == 3)));
    (1..=100).for_each(|id| assert_eq!(store.run("a", pin(id)), DONE));
    assert_eq!(store.run_all(&[("a", pin(100)), ("a", pin(101))]), [DONE, EXHAUSTED]);
    store.run_all(&[("a", trim(1)), ("a", revoke([2]))]);
    store.elapsed_ms = 1_000;
    let pins = [101, 102, 103, 104].map(|id| ("a", pin(id)));
    assert_eq!(store.run_all(&pins), [DONE, DONE, DONE, EXHAUSTED]);
}

#[test]
fn synced_pins_are_removed_with_their_messages() {
    let mut store = Fixture::with(6, |message| expire_in(message, u32::from(message.seq == 5)));
    store.run_all(&(1..=6).map(|id| ("a", pin(id))).collect::<Vec<_>>());
    let synced = store.state.counter;
    let pins_after = |store: &Fixture, mut cursor| -> Vec<(i64, bool)> {
        let items = store.sync_pins("b", &mut cursor, 100).into_iter();
        items.map(|item| (item.message_id, item.message.is_some())).collect()
    };
    store.run_all(&[("a", Operation::Pin { id: 1, is_pinned: false }), ("a", trim(2))]);
    assert_eq!(pins_after(&store, synced), [(1, false), (2, false)]);

    let mut cursor = store.state.counter;
    store.elapsed_ms = 1_000;
    store.maintain(Policy { max_age: 0, max_count: 2 });
    assert_eq!(pins_after(&store, synced), [1, 2, 3, 4, 5].map(|id| (id, false)));
    assert_eq!(pins_after(&store, 0), [(6, true), (5, false)]);
    assert_eq!(store.sync_updates("b", &mut { cursor }, 100), []);
    assert_eq!(store.sync_extras("b", &mut cursor, 100), []);
    store.assert_sweeps_clean();
}

/// 0.3.0 trims without unpinning, and raises a receipt position without recording what it skipped.
#[test]
fn changes_of_an_older_leader_are_completed() {
    let mut store = Fixture::with(3, |message| message.setting = setting::RECEIPT);
    assert_eq!(store.run("a", pin(1)), DONE);
    let mut cursor = store.state.counter;
    store.state.floor = 1;
    let user = User { receipt: 3, ..User::default() };
    store.extras.insert(keys::user("b").to_vec(), Some(values::Value::encode(&user)));

    store.maintain(UNLIMITED);
    let pins = store.sync_pins("b", &mut cursor, 100);
    assert!(pins.iter().map(|pin| (pin.message_id, pin.message.is_some())).eq([(1, false)]));
    assert_eq!(store.run("b", mark_read(2)), DONE);
    let extras = store.sync_extras("b", &mut cursor, 100);
    assert!(extras.iter().map(|item| (item.seq, item.is_read)).eq([(2, true)]));
    store.assert_sweeps_clean();
}

#[test]
fn hidden_messages_are_limited_above_the_floor() {
    let mut store = Fixture::with(HIDDEN_MAX + 2, |_| ());
    (0..100).for_each(|n| assert_eq!(store.run("b", hide(n * 100 + 1..=n * 100 + 100)), DONE));
    let changes = [
        ("b", hide([10_001])),
        ("b", hide([7])),
        ("c", hide([10_001])),
        ("b", Operation::Clear { through: 1 }),
        ("b", hide([10_001, 10_002])),
        ("b", hide([10_002])),
    ];
    assert_eq!(store.run_all(&changes), [EXHAUSTED, DONE, DONE, DONE, EXHAUSTED, DONE]);
    assert_eq!(hidden_seqs(&store, &store.id(), "b", 10_000..=u64::MAX), Ok(vec![10_000, 10_002]));
    store.erase("b", true);
    assert_eq!(store.tags(), "Mhsux");
}

#[test]
fn receipts_publish_the_newest_messages_and_store_nothing_per_member() {
    let mut store = Fixture::with(150, |message| message.setting = setting::RECEIPT);
    store.members = (0..RECEIPT_MEMBERS_MAX).map(|n| n.to_string().into()).collect();
    assert_eq!(store.run("7", mark_read(140)), DONE);
    let items = store.sync_extras("a", &mut 0, 200);
    let counts = items.iter().map(|item| (item.seq, item.read_count, item.unread_count));
    assert!(counts.eq((41..=140).map(|seq| (seq, 1, 1_999))));
    assert_eq!(store.tags().len(), 4 + 2 * RECEIPT_MESSAGES_MAX);

    store.members.push("one more".into());
    assert_eq!(store.run("7", mark_read(150)), EXHAUSTED);
    let receipt = Query::Receipt { channel: store.id(), id: 1 };
    assert_eq!(store.query(&receipt), Err(ChangeError::Exhausted));
}

#[test]
fn receipts_publish_each_named_message_once_per_reader() {
    let mut store = Fixture::with(150, |message| message.setting = setting::RECEIPT);
    store.members = ["a", "b", "c"].map(Name::from).into();
    let screen = |n: i64| Operation::MarkRead { ids: (n * 15 + 1..=n * 15 + 15).collect() };
    let mut cursor = 0;
    for (reader, read_count) in [("b", 1), ("c", 2)] {
        let screens: Vec<_> = (0..10).rev().map(|n| (reader, screen(n))).collect();
        assert!(store.run_all(&screens).iter().all(Result::is_ok));
        let items = store.sync_extras("a", &mut cursor, 200);
        assert!(items.len() == 150 && items.iter().all(|item| item.read_count == read_count));
        store.send(|_| ());
        assert_eq!(store.run(reader, mark_read(151)), DONE);
        assert!(store.plan(&screens).unwrap().patch.is_none(), "a retry wrote rows");
    }
    store.erase("b", true);
    assert_eq!(store.tags().matches('s').count(), 2, "the other reader's and the channel's");
}

#[test]
fn one_receipt_publishes_its_named_and_its_newest_messages() {
    let mut store = Fixture::with(300, |message| message.setting = setting::RECEIPT);
    assert_eq!(store.run("", trim(1)), Ok(Changed::Trimmed { floor: 1, has_advanced: true }));
    let read = |ids: &[i64]| Operation::MarkRead { ids: ids.into() };
    assert_eq!(store.run("b", read(&[1, 999])), Err(ChangeError::NotFound));
    assert_eq!(store.run("b", read(&[1, 7, 300, 999])), DONE);
    let items = store.sync_extras("a", &mut 0, 200);
    assert!(items.iter().map(|item| item.seq).eq([7].into_iter().chain(201..=300)));
}

#[test]
fn receipts_count_users_named_by_the_channel_id() {
    for (id, kind) in [("b@a", 1), ("b|shop", 3), ("b", 10), ("b@a", 11)] {
        let mut store = Fixture::with(1, |_| ());
        store.channel = Some(ChannelId::new(id, kind));
        assert_eq!(store.run("b", mark_read(1)), DONE);
        let page = store.query(&Query::Receipt { channel: store.id(), id: 1 });
        assert_eq!(page, Ok(Page::Receipt { readers: vec!["b".into()], unread_count: 0 }));
    }
}

#[test]
fn rewritten_edit_is_retried_by_its_submitted_payload() {
    let rewritten = |payload: &'static str, submitted: &'static str| {
        Operation::RewrittenEdit(Box::new(RewrittenEdit {
            id: 1,
            payload: payload.into(),
            request_id: "r1".into(),
            expected_version: 0,
            submitted: submitted.into(),
        }))
    };
    let mut store = Fixture::with(1, |_| ());
    let first = Ok(store.run("a", rewritten("****", "darn")).unwrap());
    for (version, stored) in [(1, "****"), (2, "later")] {
        for retry in [rewritten("####", "darn"), edit(1, "darn", "r1", 0)] {
            assert_eq!(store.run("a", retry), first);
        }
        for other in [rewritten("****", "heck"), edit(1, "****", "r1", 0)] {
            assert_eq!(store.run("a", other), Err(ChangeError::IdempotencyConflict));
        }
        assert_eq!(store.messages[&1].payload, stored);
        store.run("a", edit(1, "later", &format!("next {version}"), version)).unwrap();
    }
    store.assert_sweeps_clean();
}
