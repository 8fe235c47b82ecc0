//! Retention, sweeping, expiry and erasure: their timing and their cost.

use super::*;
use crate::model::channel_info::List;

const MINUTE: Policy = Policy { max_age: 60, max_count: 0 };

#[test]
fn age_trimming_is_never_early() {
    let mut store = Fixture { elapsed_ms: 999, ..Fixture::default() };
    store.send(|_| ());
    store.send(|message| message.timestamp += 30);
    (0..20).for_each(|_| store.send(|message| message.timestamp = 0));
    store.skew_ms = 3_600_000;
    for (elapsed_ms, floor) in [(-START_MS, 0), (60_998, 0), (61_000, 1), (90_998, 1), (91_000, 22)]
    {
        store.elapsed_ms = elapsed_ms;
        store.maintain(MINUTE);
        assert_eq!(store.state.floor, floor, "after {elapsed_ms} ms");
    }
}

#[test]
fn relaxed_policy_overrides_an_earlier_scan() {
    let (mut store, cluster) = (Fixture::with(10, |_| ()), Policy { max_age: 0, max_count: 1 });
    assert_eq!(store.due(cluster)[0].through, 9);
    store.run("", Operation::Maintain { cluster, through: 2 }).unwrap();
    store.run("", Operation::SetPolicy(Some(UNLIMITED))).unwrap();
    store.run("", Operation::Maintain { cluster, through: 9 }).unwrap();
    assert_eq!(store.state.floor, 2);
}

#[test]
fn pause_suspends_channel_policies_but_not_sweeping() {
    let mut store = Fixture::with(10, |_| ());
    add_stream(&mut store, 99, "a");
    store.run("", Operation::SetPolicy(Some(Policy { max_count: 1, ..MINUTE }))).unwrap();
    store.run("", trim(2)).unwrap();
    store.elapsed_ms = 900_000;
    store.run("", Operation::Maintain { cluster: Policy::PAUSED, through: 10 }).unwrap();
    assert_eq!((store.messages.len(), store.streams.len()), (8, 1));
    assert_eq!(store.due(Policy::PAUSED), []);
    store.maintain(UNLIMITED);
    assert_eq!((store.messages.len(), store.streams.len()), (0, 0));
}

#[test]
fn preview_is_logarithmic_and_trimming_is_linear() {
    let mut store = Fixture::with(20_000, |_| ());
    store.elapsed_ms = 61_000;
    store.send(|_| ());
    let page = store.query(&Query::Preview { channel: store.id(), policy: MINUTE });
    assert_eq!(page, Ok(Page::Preview(Due { channel: store.id(), floor: 0, through: 20_000 })));
    assert!(store.scanned.take() < 20);
    store.maintain(MINUTE);
    assert_eq!(store.messages.len(), 1);
    assert!(store.scanned.get() < 41_000);
}

#[test]
fn scan_reads_one_message_per_idle_channel_and_misses_none() {
    let mut store = Fixture::with(100, |_| ());
    store.aliases = (1..600).map(|n| ChannelId::new(format!("g{n:03}"), 2)).collect();
    assert_eq!((store.due(UNLIMITED).len(), store.scanned.take()), (0, 0));
    assert_eq!((store.due(MINUTE).len(), store.scanned.take()), (0, 600));
    store.elapsed_ms = 61_000;
    assert_eq!(store.due(MINUTE).len(), 600);
}

#[test]
fn sweep_spares_messages_of_queued_webhook_events() {
    let mut store = Fixture::with(1, |_| ());
    store.elapsed_ms = 100_000;
    store.send(|_| ());
    store.oldest_webhook_ms = Some(START_MS + 130_000);
    store.elapsed_ms = 900_000;
    store.run("", trim(2)).unwrap();
    store.maintain(UNLIMITED);
    assert_eq!((store.state.swept, store.due(UNLIMITED).len()), (1, 0));
    store.oldest_webhook_ms = None;
    store.assert_sweeps_clean();
}

#[test]
fn reads_skip_deleted_prefixes() {
    let mut store = Fixture::with(3_000, |message| expire_in(message, 5));
    let changes = (1..=1_000).flat_map(|id| [edit(id, "new", "r", 0), react(id, "x")]);
    store.run_all(&changes.map(|operation| ("a", operation)).collect::<Vec<_>>());
    store.maintain(UNLIMITED);
    store.elapsed_ms = 5_000;
    store.run("", trim(999)).unwrap();
    store.maintain(UNLIMITED);
    assert!(store.messages.values().all(|message| message.is_deleted()));

    store.scanned.take();
    assert_eq!(store.due(UNLIMITED), []);
    assert_eq!(store.sync_updates("a", &mut 0, 9).len(), 1);
    assert_eq!(store.sync_extras("a", &mut 0, 9).len(), 1);
    assert_eq!(store.sync_reactions("a", &mut 0, 9).len(), 1);
    assert!(store.scanned.get() < 10);

    // This one expires before timers that have already run.
    store.skew_ms = -60_000;
    store.send(|message| expire_in(message, 1));
    store.maintain(UNLIMITED);
    assert!(store.messages[&3_001].is_deleted());
}

#[test]
fn erasure_is_linear_and_closes_streams() {
    let mut store = Fixture::with(20_000, |message| {
        if message.seq % 10 == 0 && !(5_000..19_000).contains(&message.seq) {
            message.from = "b".into();
            make_stream(message);
        }
    });
    store.run_all(&(1..=600).map(|id| ("b", react(id, "marker"))).collect::<Vec<_>>());
    store.scanned.take();
    store.erase("b", false);
    assert!(store.scanned.get() < 50_000);
    assert!(store.messages.values().all(|message| message.is_deleted() == (&*message.from == "b")));
    assert!(store.streams.values().all(|(_, is_closed)| *is_closed));
    assert!(!format!("{:?}", store.extras).contains("marker"));
    store.assert_sweeps_clean();
}

#[test]
fn traces_find_every_kind_of_data() {
    let mut store = Fixture::with(1, |_| ());
    store.members.push("e".into());
    store.run_all(&[("b", react(1, "x")), ("c", hide([1])), ("d", mark_read(1))]);
    let uids = ["a", "b", "c", "d", "e", "f"].map(Name::from).to_vec();
    let page = store.query(&Query::Traces { scan: scan(None), uids: uids.clone() });
    let Ok(Page::Traces { traces, next: None }) = page else { panic!() };
    assert!(traces.iter().map(|trace| &trace.uid).eq(&uids[..5]));
    assert_eq!(traces[4].lists, [List::Members, List::Allow]);
}

#[test]
fn erasure_hides_the_channels_that_name_the_uid_from_its_next_owner() {
    let named = [("a@b", 1), ("b@a____cmd", 1), ("b@a", 11), ("b|shop", 3), ("b", 10)];
    let others = [("a@bb", 1), ("b", 2), ("a@b", 2), ("shop|b", 3)];
    for (id, kind) in named.into_iter().chain(others) {
        for (keep_messages, has_cleared) in [(false, false), (true, false), (true, true)] {
            let mut store = Fixture::with(3, |_| ());
            store.run_all(&[("a", edit(3, "new", "1", 0)), ("a", pin(3)), ("a", react(3, "x"))]);
            if has_cleared {
                store.run("b", Operation::Clear { through: 1 }).unwrap();
            }
            store.channel = Some(ChannelId::new(id, kind));
            let is_named = named.contains(&(id, kind));
            assert_eq!(is_traced(&store, "b"), is_named || has_cleared, "{id}");
            store.erase("b", keep_messages);
            let floors = ["a", "b"].map(|uid| user_floor(&store, &store.id(), uid).unwrap());
            assert_eq!(floors, [0, if is_named { 3 } else { 0 }], "{id}");
            assert!(store.state.has_user_views || !is_named);
            for (uid, count) in [("a", 1), ("b", usize::from(!is_named))] {
                assert_eq!(store.sync_updates(uid, &mut 0, 9).len(), count);
                assert_eq!(store.sync_extras(uid, &mut 0, 9).len(), count);
                assert_eq!(store.sync_pins(uid, &mut 0, 9).len(), count);
                assert_eq!(store.sync_reactions(uid, &mut 0, 9).len(), count);
            }
            let retry = ("b", Operation::Erase { keep_messages, after: 0 });
            assert!(store.plan(&[retry]).unwrap().patch.is_none());
        }
    }
}

#[test]
fn spared_messages_still_expire_and_are_erased() {
    let mut store = Fixture::with(1, |message| expire_in(message, 1));
    store.send(make_stream);
    (store.oldest_webhook_ms, store.elapsed_ms) = (Some(START_MS), 1_000);
    store.run("", trim(2)).unwrap();
    store.maintain(UNLIMITED);
    assert!(store.messages[&1].is_deleted() && !store.messages[&2].is_deleted());
    let page = store.query(&Query::Traces { scan: scan(None), uids: vec!["a".into()] });
    assert!(matches!(page, Ok(Page::Traces { traces, .. }) if traces.len() == 1));
    store.erase("a", false);
    assert!(store.messages[&2].is_deleted() && store.streams["2"].1);
    assert_eq!(store.tags(), "C");
}

/// Adds a stream without a message.
fn add_stream(store: &mut Fixture, number: i64, from: &str) {
    let name = Name::from(format!("s{number:04}"));
    store.streams.insert(name.clone(), (number, false));
    store.stream_origins.insert(name, (from.into(), START_MS + store.elapsed_ms));
}

fn is_traced(store: &Fixture, uid: &str) -> bool {
    let page = store.query(&Query::Traces { scan: scan(None), uids: vec![uid.into()] });
    let Ok(Page::Traces { traces, .. }) = page else { panic!() };
    !traces.is_empty()
}

#[test]
fn erasure_deletes_streams_without_a_message() {
    let mut store = Fixture::default();
    for (number, from) in [(0, "a"), (1, "b"), (2, "a")] {
        add_stream(&mut store, number, from);
    }
    store.erase("a", true);
    assert_eq!(anchors(&store), [1, 2], "the uid's next owner could take over the first");
    assert!(is_traced(&store, "a"));
    store.erase("a", false);
    assert!(!is_traced(&store, "a") && is_traced(&store, "b"));

    store.channel = Some(ChannelId::new("", 0));
    assert!(!is_traced(&store, "b"), "claims have their own query");
}

#[test]
fn stream_erasure_is_bounded_and_restarts() {
    let mut store = Fixture::default();
    for number in 1..=3_000 {
        add_stream(&mut store, number, if number > 2_500 { "a" } else { "b" });
    }
    assert!(is_traced(&store, "a"));
    let step = store.run("a", Operation::Erase { keep_messages: false, after: 0 });
    assert!(matches!(step, Ok(Changed::Step { next: Some(_) })));
    assert_eq!(store.streams.len(), 3_000);

    add_stream(&mut store, 0, "a");
    store.erase("a", false);
    assert!(store.streams.values().map(|(anchor, _)| *anchor).eq(1..=2_500));
    assert_eq!(store.tags(), "");
}

#[test]
fn max_age_deletes_only_old_streams_without_a_message() {
    let mut store = Fixture { elapsed_ms: 999, ..Fixture::default() };
    (0..3).for_each(|number| add_stream(&mut store, number, "a"));
    store.elapsed_ms = 30_000;
    // A younger message takes over stream 1.
    store.send(|message| message.client_msg_no = "s0001".into());
    add_stream(&mut store, 3, "a");
    (store.elapsed_ms, store.skew_ms) = (60_998, 3_600_000);
    assert_eq!(store.due(MINUTE), []);

    store.elapsed_ms = 61_000;
    store.run("", Operation::SetPolicy(Some(UNLIMITED))).unwrap();
    store.run("", Operation::Maintain { cluster: MINUTE, through: 0 }).unwrap();
    assert_eq!(store.streams.len(), 4);
    store.run("", Operation::SetPolicy(None)).unwrap();
    store.maintain(MINUTE);
    assert!(store.streams.values().map(|(anchor, _)| *anchor).eq([1, 3]));
    assert_eq!(store.due(MINUTE), []);
}

#[test]
fn many_streams_are_walked_in_steps_and_rarely() {
    let mut store = Fixture::default();
    (2_500..3_000).for_each(|number| add_stream(&mut store, number, "a"));
    store.elapsed_ms = 61_000;
    (0..2_500).for_each(|number| add_stream(&mut store, number, "a"));
    store.maintain(MINUTE);
    assert!(store.streams.values().map(|(anchor, _)| *anchor).eq(0..2_500));
    assert!(store.scanned.take() < 3_100);

    store.elapsed_ms = 66_999;
    assert_eq!((store.due(MINUTE).len(), store.scanned.take()), (0, 0));
    for (elapsed_ms, tags) in [(122_000, "W"), (128_000, "")] {
        store.elapsed_ms = elapsed_ms;
        store.maintain(MINUTE);
        assert!(store.streams.is_empty());
        assert_eq!(store.tags(), tags);
    }
}

fn anchors(store: &Fixture) -> Vec<i64> {
    store.streams.values().map(|(anchor, _)| *anchor).collect()
}

#[test]
fn trims_delete_the_streams_without_a_message_that_preceded_them() {
    for is_explicit in [false, true] {
        let mut store = Fixture::default();
        add_stream(&mut store, 90, "a");
        // An imported stream has no time.
        add_stream(&mut store, 0, "");
        store.stream_origins.get_mut("s0000").unwrap().1 = 0;
        store.elapsed_ms = 1_000;
        add_stream(&mut store, 91, "a");
        (0..2).for_each(|_| store.send(|_| ()));
        store.maintain(Policy { max_age: 0, max_count: 2 });
        assert_eq!(anchors(&store), [0, 90, 91]);
        if is_explicit {
            store.run("", trim(1)).unwrap();
        }
        store.maintain(Policy { max_age: 0, max_count: u64::from(!is_explicit) });
        assert_eq!((anchors(&store), &*store.tags()), (vec![91], ""));
    }
}

#[test]
fn trims_walk_many_streams_once_per_hour() {
    let mut store = Fixture::default();
    for (elapsed_ms, first) in [(0, 100), (2_000, 200)] {
        store.elapsed_ms = elapsed_ms;
        (first..first + 50).for_each(|number| add_stream(&mut store, number, "a"));
        store.elapsed_ms += 1_000;
        store.send(|_| ());
    }
    for (seq, elapsed_ms, count) in [(1, 3_000, 50), (2, 3_602_999, 50), (2, 3_603_000, 0)] {
        store.elapsed_ms = elapsed_ms;
        store.run("", trim(seq)).unwrap();
        store.maintain(UNLIMITED);
        assert_eq!(store.streams.len(), count, "after {elapsed_ms} ms");
    }
    assert_eq!(store.due(UNLIMITED), []);
}

#[test]
fn trims_by_age_cause_no_additional_walks() {
    let ten_days = Policy { max_age: 864_000, max_count: 0 };
    let mut store = Fixture::with(1, |_| ());
    store.elapsed_ms = 863_000_000;
    (100..200).chain([0]).for_each(|number| add_stream(&mut store, number, "a"));
    // An imported stream has no time.
    store.stream_origins.get_mut("s0000").unwrap().1 = 0;
    store.maintain(ten_days);
    store.scanned.take();
    store.elapsed_ms += 7_200_000;
    store.maintain(ten_days);
    assert_eq!((store.state.swept, store.streams.len()), (1, 101));
    assert!(store.scanned.take() < 32);
    store.elapsed_ms += 86_400_000;
    store.maintain(ten_days);
    assert!(anchors(&store).into_iter().eq(100..200));
}

#[test]
fn erasure_leaves_a_peer_only_the_streams_of_stored_messages() {
    let mut store = Fixture { channel: Some(ChannelId::new("a@b", 1)), ..Fixture::default() };
    (2..300).for_each(|number| add_stream(&mut store, number, if number < 9 { "a" } else { "" }));
    assert!(is_traced(&store, "b") && !is_traced(&store, "c"));
    store.send(make_stream);
    store.erase("b", false);
    assert_eq!(anchors(&store), [1]);
}

#[test]
fn claims_are_listed_in_bounded_pages() {
    let mut store = Fixture::default();
    (0..3_000).for_each(|n| add_stream(&mut store, n, if n < 2_500 { "b" } else { "a" }));
    let (mut count, mut after) = (0, None);
    loop {
        let raft_group = scan(None).raft_group;
        let page = store.query(&Query::Claims { raft_group, uids: vec!["a".into()], after });
        let Ok(Page::Claims { claims, next }) = page else { panic!() };
        assert!(claims.len() <= PATCH_STREAMS_FULL && store.scanned.take() <= 1_024);
        count += claims.len();
        after = next;
        if after.is_none() {
            break;
        }
    }
    assert_eq!(count, 500);
}
