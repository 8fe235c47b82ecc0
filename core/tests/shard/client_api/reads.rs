//! Read access.

use std::ops::Range;

use jindou_core::{
    model::{
        change::{Change, ChannelScan, Feed, Operation, Query},
        channel_info::kind,
        id::RaftGroupId,
        row::{MessageSelector, SummaryQuery},
        stream::StreamKey,
    },
    request::{ReadAs, Selection},
};

use super::*;

fn page(channel: ChannelId) -> Request {
    Request::Messages { channel, first: 1, last: u64::MAX, count_max: 9, from_start: false }
}

fn summary_queries(channel: ChannelId) -> Vec<SummaryQuery> {
    vec![SummaryQuery { channel, after: 0, count_max: 1, read_to: 0 }]
}

/// Every kind of read, on behalf of a member whom the principal must replace.
fn reads(channel: &ChannelId) -> [Request; 7] {
    let channel = || channel.clone();
    let feed = Feed { channel: channel(), reader: "m0".into(), after: 0, limit: 9 };
    [
        page(channel()),
        Request::Summaries { uid: "m0".into(), items: summary_queries(channel()) },
        Request::LastSeq { channel: channel() },
        Request::Find { channel: channel(), selectors: vec![MessageSelector::Seq(1)] },
        Request::Streams { streams: vec![StreamKey::new(channel(), "1")] },
        Request::Query(Query::Extras(feed).into()),
        Request::Query(Query::State(channel()).into()),
    ]
}

fn is_served(reply: Reply) -> bool {
    match reply.unpack().0 {
        Reply::Denied(Denial::Forbidden) => false,
        Reply::Summaries(summaries) if summaries[0].is_outsider => {
            assert_eq!((summaries[0].last_seq, summaries[0].recents.len()), (0, 0));
            false
        }
        reply @ (Reply::Failed(_) | Reply::Denied(_)) => panic!("{reply:?}"),
        _ => true,
    }
}

#[test]
fn readers_by_channel_type_whether_cached_or_not() {
    for (id, channel_kind, readers, others) in [
        ("g", kind::GROUP, &["m1"][..], &["eve", "g", "denied", "system"][..]),
        ("news", kind::INFO, &["m1"], &["eve"]),
        ("live", kind::LIVE, &["m1"], &["eve"]),
        ("ann|shop", kind::CUSTOMER_SERVICE, &["ann", "m1"], &["shop", "eve"]),
        ("ann", kind::VISITORS, &["ann", "m1"], &["eve"]),
        ("ann@bob", kind::PERSON, &["ann", "bob"], &["m1", "eve"]),
        ("ann@bot", kind::AGENT, &["ann", "bot"], &["eve"]),
        ("bot@example.com@ann", kind::PERSON, &[], &["bot", "example.com", "ann"]),
        ("g____cmd", kind::GROUP, &[], &["m1"]),
    ] {
        for mut world in [small_cache(), World::new(2)] {
            let channel = ChannelId::new(id, channel_kind);
            create_large(&mut world, &channel);
            for uid in ["denied", "m1"] {
                world.request_wait(
                    id,
                    change_list(channel.clone(), List::Deny, ListChange::Add, uid),
                );
            }
            let promote = Request::ChangeSystemAccounts { add: true, uids: vec!["system".into()] };
            let to = Target::RaftGroup(jindou_core::shard::METADATA_GROUP);
            Nodes::request(&mut world, 0, to, promote);
            world.api_send("m0", channel.clone(), "1");
            world.advance(100);
            for (uid, read) in
                readers.iter().chain(others).flat_map(|uid| reads(&channel).map(|read| (uid, read)))
            {
                let reply = world.request_wait(id, by(uid, read.clone()));
                assert_eq!(is_served(reply), readers.contains(uid), "{uid} {read:?}");
            }
        }
    }
}

#[test]
fn absent_channel_is_forbidden() {
    for read in reads(&group()) {
        assert!(!is_served(World::new(1).request_wait("g", by("m0", read))));
    }
}

#[test]
fn access_takes_one_lookup_and_is_cached_without_the_members() {
    let mut world = small_cache();
    create_large(&mut world, &group());
    world.api_send("m0", group(), "1");
    world.advance(100);
    world.request_wait("g", page(group()));
    let mut check = |uid: &str, request: Request| {
        let before = world.read_count;
        (is_served(world.request_wait("g", by(uid, request))), world.read_count - before)
    };
    for (uid, is_member) in [("m1", true), ("eve", false)] {
        assert_eq!(check(uid, page(group())), (is_member, 1));
        assert_eq!(check(uid, page(group())), (is_member, 0));
        assert_eq!(check(uid, Request::LastSeq { channel: group() }), (is_member, 0));
    }
    world.request_wait("g", remove("m1"));
    world.advance(100);
    assert_eq!(world.request_wait("g", by("m1", page(group()))), FORBIDDEN);
}

const READER_COUNT: u64 = 3_000;

/// A restarted node whose group has [`READER_COUNT`] members, and only its newest page cached.
fn group_of_thousands(mut world: World, has_user_views: bool) -> World {
    let members = (0..READER_COUNT).map(|n| format!("m{n}").into()).collect();
    let create = Request::WriteChannel { channel: group(), info: None, reset: true, members };
    world.request_wait("g", create);
    world.api_send("m0", group(), "1");
    world.advance(100);
    if has_user_views {
        let operation = Operation::Clear { through: 1 };
        let clear = Change { channel: group(), actor: "m0".into(), notify: false, operation };
        world.request_wait("g", by("m0", Request::Change(clear.into())));
    }
    world.restart();
    world.request_wait("g", page(group()));
    world
}

/// The storage reads that one request of each member causes.
fn count_reads(world: &mut World, members: Range<u64>, read: fn(&str) -> Request) -> u64 {
    let before = world.read_count;
    assert!(
        members.into_iter().all(|n| is_served(world.request_wait("g", read(&format!("m{n}")))))
    );
    world.read_count - before
}

fn client_page(uid: &str) -> Request {
    by(uid, page(group()))
}

#[test]
fn access_of_thousands_of_readers_stays_cached() {
    let world = &mut group_of_thousands(World::new(1), false);
    let counts = [(); 2].map(|()| count_reads(world, 0..READER_COUNT, client_page));
    assert_eq!(counts, [READER_COUNT, 0]);
}

#[test]
fn new_readers_replace_old_ones_beyond_a_channels_share_of_the_cache() {
    let backend_page: fn(&str) -> Request = |uid| {
        let selection =
            Selection::Range { first: 1, last: u64::MAX, count_max: 9, from_start: false };
        Request::ReadAs(ReadAs { reader: uid.into(), channel: group(), selection }.into())
    };
    for (read, has_user_views) in [(backend_page, true), (client_page, false)] {
        // All readers fit in the history cache, but not in a quarter of it.
        let settings = Settings {
            shard_count: 1,
            cache_size_max: 3 << 20,
            ..crate::settings_without_tokens()
        };
        let world = &mut group_of_thousands(World::with(settings), has_user_views);
        count_reads(world, 0..READER_COUNT, read);
        let newest = count_reads(world, READER_COUNT - 10..READER_COUNT, read);
        assert_eq!((newest, count_reads(world, 1..11, read)), (0, 10), "{has_user_views}");
    }
}

#[test]
fn cached_summaries_of_open_channels_are_empty_for_outsiders() {
    let (mut world, news) = (World::new(1), ChannelId::new("news", kind::INFO));
    create_large(&mut world, &news);
    world.api_send("m0", news.clone(), "1");
    let items = summary_queries(news);
    world.request_wait("news", Request::Summaries { uid: "".into(), items: items.clone() });
    for (uid, expected) in [("m1", (false, 1)), ("eve", (true, 0))] {
        let request = Request::CachedSummaries { uid: "m0".into(), items: items.clone() };
        let Reply::CachedSummaries(found) = world.request_wait("news", by(uid, request)).unpack().0
        else {
            panic!("no summaries")
        };
        let found = found[0].as_ref().unwrap();
        assert_eq!((found.is_outsider, found.recents.len()), expected);
    }
}

#[test]
fn floor_of_the_principal_applies() {
    let mut world = World::new(1);
    world.create_group("g", &["ann", "bob"]);
    world.api_send("ann", group(), "1");
    let operation = Operation::Clear { through: 1 };
    let clear = Change { channel: group(), actor: "ann".into(), notify: false, operation };
    world.request_wait("g", by("bob", Request::Change(clear.into())));
    for (uid, count) in [("ann", 1), ("bob", 0)] {
        let reply = world.request_wait("g", by(uid, page(group()))).unpack().0;
        assert!(matches!(&reply, Reply::Messages(found) if found.len() == count), "{reply:?}");
    }
}

#[test]
fn every_channel_of_a_request_must_be_readable() {
    let mut world =
        World::with(Settings { raft_group_count: 1, ..crate::settings_without_tokens() });
    world.create_group("g", &["ann", "bob"]);
    world.create_group("h", &["bob"]);
    world.restart();
    let keys = ["g", "h"].map(|id| StreamKey::new(ChannelId::new(id, 2), "1"));
    for (uid, expected) in [("ann", false), ("bob", true), ("ann", false)] {
        let request = by(uid, Request::Streams { streams: keys.to_vec() });
        assert_eq!(is_served(world.request_wait("g", request)), expected);
    }
}

#[test]
fn backend_requests_cannot_be_wrapped() {
    let scan = ChannelScan { raft_group: RaftGroupId(0), after: None };
    let operation = Operation::Pin { id: 1, is_pinned: true };
    let pin = Change { channel: group(), actor: "ann".into(), notify: false, operation };
    for request in
        [remove("bob"), Request::Query(Query::Channels(scan).into()), Request::Change(pin.into())]
    {
        assert_eq!(user("ann").authorize(request), None);
    }
}

#[test]
fn removal_applies_on_every_node_and_leader() {
    let mut nodes = Nodes::new(&[1, 2, 1, 1], 3, 4);
    nodes.create_group("g", &["ann", "bob"]);
    let raft_group = nodes.raft_group_of("g");
    for is_removed in [false, true] {
        if is_removed {
            nodes.request_wait(3, "g", remove("bob"));
        }
        for (leader, node) in (0..12).map(|n| (n / 4, n % 4)) {
            nodes.lead(raft_group, leader);
            nodes.run();
            for read in reads(&group()) {
                let served = ["ann", "bob"]
                    .map(|uid| is_served(nodes.request_wait(node, "g", by(uid, read.clone()))));
                assert_eq!(served, [true, !is_removed], "{leader} {node} {read:?}");
            }
        }
    }
}

#[test]
fn leader_without_a_lease_serves_nothing() {
    let mut world = World::new(1);
    world.create_group("g", &["ann"]);
    let raft_group = world.raft_group_of("g");
    world.lease(raft_group, 0);
    for (uid, read) in
        ["ann", "eve"].into_iter().flat_map(|uid| reads(&group()).map(|read| (uid, read)))
    {
        let token = world.request("g", by(uid, read));
        world.run();
        assert_eq!(world.take_reply(token), None);
    }
}

#[test]
fn clients_are_shed_before_backends() {
    let mut world = World::new(1);
    world.create_group("g", &["ann"]);
    world.hold_reads = true;
    for _ in 0..1_100 {
        world.request("g", page(group()));
    }
    let tokens = [by("ann", page(group())), page(group())].map(|read| world.request("g", read));
    world.run();
    assert_eq!(
        tokens.map(|token| world.take_reply(token)),
        [Some(Reply::Failed(Failure::Busy)), None]
    );
}
