//! All rooms of a shard share one part of the memory budget (G18).

use jindou_core::{
    memory_budget::{Budget, Queue},
    model::id::{RaftGroupId, ShardId},
};

use super::*;

const BUDGET: Budget = Budget(8 << 20);
const LIMIT: usize = BUDGET.limit(Queue::Rooms);
const ROOM_COUNT: usize = 16;
/// Node 0 leads everything, and the viewers are on this one.
const VIEWING: usize = 1;

/// Rooms with one viewer each.
fn watched_rooms(update: RoomUpdate) -> (Nodes, Vec<(String, Client)>) {
    let mut nodes = Nodes::with(&[1, 1, 1], 3, 2, |all| all.budget = BUDGET);
    (0..2).for_each(|number| nodes.lead(RaftGroupId(number), 0));
    nodes.advance(2_000);
    let rooms = (0..ROOM_COUNT).map(|number| {
        let id = format!("room{number}");
        let create = change(ChannelId::new(&*id, kind::LIVE), RoomChange::Update(update.clone()));
        assert_eq!(nodes.request_wait(0, &id, create), Reply::Done);
        let viewer = nodes.connect(VIEWING, &format!("viewer{number}"));
        nodes.write_sub(viewer, "subscribe", &id, Value::Null);
        assert_eq!(nodes.seen(viewer), ["=1"]);
        (id, viewer)
    });
    let rooms = rooms.collect();
    (nodes, rooms)
}

fn post_to(nodes: &mut Nodes, room: &str, number: &str, size: usize) {
    let (channel, payload) = (ChannelId::new(room, kind::LIVE), vec![b'x'; size].into());
    let request = Request::Send(Box::new(ApiSend { channel, payload, ..post(number) }));
    nodes.request(0, Target::Id(room.into()), request);
}

/// Lets messages travel without waiting for a congested node to become idle.
fn settle(nodes: &mut Nodes) {
    (0..20).for_each(|_| _ = nodes.turn(usize::MAX));
}

fn used(nodes: &mut Nodes, node: usize) -> usize {
    let token = nodes.request(node, Target::Shard(ShardId(0)), Request::Metrics);
    settle(nodes);
    let Some(Reply::Metrics(metrics)) = nodes.take_reply(token) else { panic!("no metrics") };
    metrics.flow.usage.get(Queue::Rooms)
}

fn seqs(range: impl Iterator<Item = usize>) -> Vec<String> {
    range.map(|seq| seq.to_string()).collect()
}

#[test]
fn g18_backlogs_shrink_to_fit_the_budget() {
    let (mut nodes, rooms) = watched_rooms(RoomUpdate { backlog: Some(50), ..Default::default() });
    for (room, viewer) in &rooms {
        (0..20).for_each(|number| post_to(&mut nodes, room, &number.to_string(), 1_000));
        assert_eq!(nodes.seen(*viewer), seqs(1..=20));
        for node in [0, VIEWING] {
            let used = used(&mut nodes, node);
            assert!((20_000..=LIMIT).contains(&used), "{used} bytes on node {node}");
        }
        nodes.advance(250);
    }

    // Early and late rooms alike keep their newest messages.
    let ann = nodes.connect(VIEWING, "ann");
    for (room, _) in &rooms {
        nodes.write_sub(ann, "subscribe", room, Value::Null);
        let backlog = nodes.seen(ann).split_off(1);
        assert!(backlog.len() >= 4, "{room}: {backlog:?}");
        assert_eq!(backlog, seqs(21 - backlog.len()..=20));
        nodes.write_sub(ann, "unsubscribe", room, Value::Null);
        assert_eq!(nodes.seen(ann), ["=1"]);
    }

    rooms.iter().for_each(|(_, viewer)| nodes.disconnect(*viewer));
    // The rate limit remembers ann's 16 joins for 4 s.
    nodes.advance(5_000);
    assert_eq!([used(&mut nodes, 0), used(&mut nodes, VIEWING)], [0, 0]);
}

#[test]
fn g18_queued_output_skips_viewers_messages_first_and_spares_members() {
    let (mut nodes, rooms) = watched_rooms(RoomUpdate { rate: Some(1_000), ..Default::default() });
    let (ann, bob) = (nodes.connect(2, "ann"), nodes.connect(VIEWING, "bob"));
    let (first, first_viewer) = rooms[0].clone();
    let (channel, uids) = (ChannelId::new(&*first, kind::LIVE), vec!["bob".into()]);
    let add = Request::ChangeList { channel, list: List::Members, change: ListChange::Add, uids };
    assert_eq!(nodes.request_wait(0, &first, add), Reply::Done);

    for (room, _) in &rooms {
        nodes.write_sub(ann, "subscribe", room, Value::Null);
        assert_eq!(nodes.seen(ann), ["=1"]);
    }
    nodes.advance(5_000);
    let of_state = used(&mut nodes, VIEWING);
    nodes.set_congested(Some(VIEWING));
    for (room, _) in &rooms {
        (0..50).for_each(|number| nodes.send(ann, room, kind::LIVE, &number.to_string()));
        settle(&mut nodes);
    }
    let of_viewers = used(&mut nodes, VIEWING);
    assert!((of_state + 1..LIMIT / 2).contains(&of_viewers), "{of_viewers} bytes");

    // Exempt senders have a reserve, but no more than that.
    for (room, _) in &rooms {
        post_to(&mut nodes, room, "exempt", 15_000);
        settle(&mut nodes);
    }
    let of_all = used(&mut nodes, VIEWING);
    assert!((of_viewers + 15_000..=LIMIT).contains(&of_all), "{of_all} bytes");
    post_to(&mut nodes, &first, "skipped", 15_000);
    settle(&mut nodes);

    nodes.set_congested(None);
    nodes.advance(500);
    assert_eq!(nodes.seen(bob), seqs(1..=52), "G8");
    assert_eq!(nodes.seen(first_viewer), seqs(1..=51));
    let received: usize = rooms[1..].iter().map(|(_, viewer)| nodes.seen(*viewer).len()).sum();
    let skipped = (ROOM_COUNT - 1) * 51 - received + 1;
    assert_eq!(nodes.room_metrics(first_viewer).skipped, skipped as u64);
    assert_eq!(used(&mut nodes, VIEWING), of_state);
}

/// One room on a budget of this many bytes for rooms.
fn small_room(limit: usize, update: RoomUpdate) -> Nodes {
    let mut nodes = Nodes::with(&[1, 1, 1, 1], 3, 2, |all| all.budget = Budget(32 * limit));
    (0..2).for_each(|number| nodes.lead(RaftGroupId(number), 0));
    nodes.advance(2_000);
    nodes.update_room(update);
    nodes
}

#[test]
fn g18_viewers_count_against_the_budget() {
    const LIMIT: usize = 16 << 10;
    let mut nodes = small_room(LIMIT, RoomUpdate { backlog: Some(50), ..Default::default() });
    let clients: Vec<Client> = (0..120).map(|n| nodes.connect(VIEWING, &format!("u{n}"))).collect();
    let replies: Vec<_> = clients.iter().map(|client| nodes.join(*client, Value::Null)).collect();
    let joined = replies.iter().take_while(|reply| **reply == ["=1"]).count();
    assert!((80..100).contains(&joined), "{joined}");
    assert!(replies[joined..].iter().all(|reply| *reply == ["=15"]));
    nodes.advance(1_000);

    // Messages use what is left.
    for number in 0..50 {
        nodes.post(post(&number.to_string()));
        nodes.advance(50);
    }
    assert_eq!(nodes.seen(clients[0]), seqs(1..=50));
    assert!((LIMIT * 3 / 4..=LIMIT).contains(&used(&mut nodes, VIEWING)));

    clients[..joined].iter().for_each(|client| nodes.disconnect(*client));
    nodes.advance(500);
    assert_eq!(used(&mut nodes, VIEWING), 0);
    assert_eq!(nodes.join(clients[joined], Value::Null)[0], "=1");
}

#[test]
fn g18_requests_to_other_channels_leave_the_budget_to_viewers() {
    let mut nodes = small_room(512 << 10, RoomUpdate::default());
    let [eve, ann] = ["eve", "ann"].map(|uid| nodes.connect(VIEWING, uid));
    // Those beyond the limit on waiting requests are rejected at once.
    for number in 0..2_000 {
        nodes.write_sub(eve, "subscribe", &format!("plain{number}"), Value::Null);
    }
    assert_eq!(nodes.seen(eve).len(), 2_000);
    for number in 0..1_000 {
        nodes.write_sub(eve, "subscribe", &format!("plain{number}"), Value::Null);
        assert_eq!(nodes.seen(eve), ["=5"]);
    }
    assert_eq!(nodes.join(ann, Value::Null), ["=1"]);
}

#[test]
fn g18_slow_mode_rejects_uids_that_it_cannot_remember() {
    const LIMIT: usize = 32 << 10;
    let update = RoomUpdate { rate: Some(1_000), slow_mode: Some(40), ..Default::default() };
    let mut nodes = small_room(LIMIT, update);
    let clients: Vec<Client> = (0..50).map(|n| nodes.viewer(VIEWING, &format!("u{n}"))).collect();
    let mut say = |client| nodes.say(client, "a").contains(&"=1".to_owned());
    let accepted = clients.iter().filter(|client| say(**client)).count();
    assert!((30..40).contains(&accepted), "{accepted}");
    assert!((LIMIT / 16..LIMIT / 2).contains(&used(&mut nodes, 0)));

    // Another room still has its share.
    let update = RoomUpdate { slow_mode: Some(40), ..Default::default() };
    let create = change(ChannelId::new("other", kind::LIVE), RoomChange::Update(update));
    assert_eq!(nodes.request_wait(0, "other", create), Reply::Done);
    let ann = nodes.connect(2, "ann");
    nodes.write_sub(ann, "subscribe", "other", Value::Null);
    nodes.send(ann, "other", kind::LIVE, "a");
    assert_eq!(nodes.seen(ann), ["=1", "=1"]);

    nodes.advance(46_000);
    assert!(nodes.say(clients[49], "b").contains(&"=1".to_owned()));
}
