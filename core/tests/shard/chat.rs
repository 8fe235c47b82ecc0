//! Single-node messaging guarantees, on one shard and on three.

use std::net::IpAddr;

use crate::world::World;
use jindou_core::{
    entry::{Command, DedupeWindow, Entry, EntryHeader},
    model::{
        channel_info::{List, ListChange},
        id::{ChannelId, person_channel},
    },
    protocol::{cidr::Cidr, reason_code::Code},
    request::{Failure, Reply, Request},
    settings::Settings,
};
use jindou_model::store::Store;

fn on_one_and_three_shards(scenario: impl Fn(World)) {
    scenario(World::new(1));
    scenario(World::new(3));
}

#[test]
fn person_channel_seqs_are_gapless() {
    on_one_and_three_shards(|mut world| {
        let (ann, bob) = (world.connect("ann"), world.connect("bob"));
        assert_eq!(world.send_wait(ann, "bob", 1, "1").1, 1);
        assert_eq!(world.send_wait(bob, "ann", 1, "1").1, 2);
        assert_eq!(world.send_wait(ann, "bob", 1, "2").1, 3);
        assert_eq!(world.received(bob), [1, 3]);
        assert_eq!(world.received(ann), [2]);
    });
}

#[test]
fn dry_run_send_is_authorized_but_not_delivered() {
    on_one_and_three_shards(|mut world| {
        world.create_group("g", &["ann", "bob"]);
        let bob = world.connect("bob");
        let channel = ChannelId::new("g", 2);
        for (from, expected) in [("ann", Code::Success), ("eve", Code::SubscriberNotExist)] {
            let request = Request::TrySend { channel: channel.clone(), from: from.into() };
            let Reply::Sent { code, seq, .. } = world.request_wait("g", request) else {
                panic!("no code")
            };
            assert_eq!((code, seq), (expected, 0));
        }
        assert!(world.received(bob).is_empty());
        assert_eq!(world.request_wait("g", Request::LastSeq { channel }), Reply::LastSeq(0));
    });
}

#[test]
fn g1_ack_waits_for_commit() {
    on_one_and_three_shards(|mut world| {
        world.create_group("g", &["ann", "bob"]);
        let (ann, bob) = (world.connect("ann"), world.connect("bob"));
        world.hold_commits = true;
        world.send(ann, "g", 2, "1");
        let token = world.request("h", Request::Disband { channel: ChannelId::new("h", 2) });
        world.run();
        assert!(world.take_output(ann).is_empty() && world.take_output(bob).is_empty());
        assert!(world.take_reply(token).is_none());
        world.release_commits();
        assert_eq!(world.received(bob), [1]);
        assert!(matches!(world.take_reply(token), Some(Reply::Done)));
    });
}

#[test]
fn g4_duplicate_gets_original_seq_and_no_push() {
    on_one_and_three_shards(|mut world| {
        let (ann, bob) = (world.connect("ann"), world.connect("bob"));
        let first = world.send_wait(ann, "bob", 1, "same");
        world.send_wait(ann, "bob", 1, "other");
        let again = world.connect("ann");
        assert_eq!(world.send_wait(again, "bob", 1, "same"), first);
        assert_eq!(world.received(bob), [1, 2]);
        world.restart();
        let after = world.connect("ann");
        assert_eq!(world.send_wait(after, "bob", 1, "same"), first);
        assert_eq!(
            world
                .store()
                .last_seq(&ChannelId::new("bob@ann", 1))
                .max(world.store().last_seq(&ChannelId::new("ann@bob", 1))),
            2
        );
    });
}

#[test]
fn g4_different_payload_is_not_a_duplicate() {
    on_one_and_three_shards(|mut world| {
        let (ann, bob) = (world.connect("ann"), world.connect("bob"));
        for payload in ["cGFpZA==", "c2VudA==", "cGFpZA=="] {
            world.send_payload(ann, "bob", 1, "order", payload);
        }
        world.run();
        let seqs: Vec<u64> = world
            .take_output(ann)
            .iter()
            .map(|o| o["result"]["messageSeq"].as_u64().unwrap())
            .collect();
        assert_eq!(seqs, [1, 2, 1]);
        assert_eq!(world.received(bob), [1, 2]);
    });
}

#[test]
fn g4_duplicate_within_entry_is_stored_once() {
    let mut world = World::new(1);
    let ann = world.connect("ann");
    world.hold_commits = true;
    world.send(ann, "bob", 1, "first");
    world.run();
    world.send(ann, "bob", 1, "same");
    world.send(ann, "bob", 1, "same");
    world.run();
    world.release_commits();
    let seqs: Vec<u64> = world
        .take_output(ann)
        .iter()
        .map(|o| o["result"]["messageSeq"].as_u64().unwrap())
        .collect();
    assert_eq!(seqs, [1, 2, 2]);
}

#[test]
fn g6_pipelined_sends_stay_ordered_with_cold_cache() {
    on_one_and_three_shards(|mut world| {
        let (ann, bob) = (world.connect("ann"), world.connect("bob"));
        for n in 0..500 {
            world.send(ann, "bob", 1, &format!("n{n:03}"));
        }
        world.run();
        let acks: Vec<(String, u64)> = world
            .take_output(ann)
            .iter()
            .map(|o| {
                let seq = o["result"]["messageSeq"].as_u64().unwrap();
                (o["id"].as_str().unwrap().to_owned(), seq)
            })
            .collect();
        let want: Vec<(String, u64)> = (0..500).map(|n| (format!("n{n:03}"), n + 1)).collect();
        assert_eq!(acks, want);
        assert_eq!(world.received(bob), (1..=500).collect::<Vec<u64>>());
    });
}

#[test]
fn g9_removed_member_gets_no_later_messages() {
    on_one_and_three_shards(|mut world| {
        world.create_group("g", &["ann", "bob"]);
        let (ann, bob) = (world.connect("ann"), world.connect("bob"));
        world.send_wait(ann, "g", 2, "1");
        let request = Request::ChangeList {
            channel: ChannelId::new("g", 2),
            list: List::Members,
            change: ListChange::Remove,
            uids: vec!["bob".into()],
        };
        assert!(matches!(world.request_wait("g", request), Reply::Done));
        world.send_wait(ann, "g", 2, "2");
        assert_eq!(world.received(bob), [1]);
        assert_eq!(world.send_wait(bob, "g", 2, "3").0, 3);
        let row = (("bob").into(), ChannelId::new("g", 2));
        assert!(world.store().conversations()[&row].has_left());
    });
}

#[test]
fn visitor_gets_a_conversation() {
    on_one_and_three_shards(|mut world| {
        let channel = ChannelId::new("guest", 10);
        let (info, members) = (None, vec!["staff".into()]);
        let request =
            Request::WriteChannel { channel: channel.clone(), info, reset: false, members };
        world.request_wait("guest", request);
        let guest = world.connect("guest");
        assert_eq!(world.send_wait(guest, "guest", 10, "1").0, 1);
        for uid in ["guest", "staff"] {
            let row = (uid.into(), channel.clone());
            assert!(world.store().conversations().contains_key(&row), "{uid}");
        }
    });
}

/// Commits a removal as 0.1.0 wrote it, which deletes the row without a tombstone.
pub(crate) fn delete_visitor_conversation(world: &mut World, channel: &ChannelId) {
    let (list, change, uids) = (List::Members, ListChange::Remove, vec![channel.id.clone()]);
    let commands = vec![Command::ChangeList { channel: channel.clone(), list, change, uids }];
    let (time_ms, window) = (world.now.unix_ms, DedupeWindow::default());
    let entry = Entry { head: EntryHeader { proposer: 1, proposal: 1, time_ms, window }, commands };
    let raft_group = channel.raft_group(world.settings.raft_group_count);
    world.commit_foreign(raft_group, entry.encode().unwrap());
}

#[test]
fn missing_visitor_conversation_is_created_on_next_message() {
    on_one_and_three_shards(|mut world| {
        let channel = ChannelId::new("guest", 10);
        let guest = world.connect("guest");
        world.send_wait(guest, "guest", 10, "1");
        delete_visitor_conversation(&mut world, &channel);
        let row = ("guest".into(), channel.clone());
        assert!(!world.store().conversations().contains_key(&row));
        world.api_send("staff", channel, "2");
        assert_eq!(world.store().conversations().get(&row).map(|row| row.read_to), Some(0));
    });
}

#[test]
fn deny_list_applies_to_next_message() {
    on_one_and_three_shards(|mut world| {
        let (ann, bob) = (world.connect("ann"), world.connect("bob"));
        assert_eq!(world.send_wait(ann, "bob", 1, "1").0, 1);
        let change = |change| Request::ChangeList {
            channel: ChannelId::new("bob", 1),
            list: List::Deny,
            change,
            uids: vec!["ann".into()],
        };
        world.request_wait("bob", change(ListChange::Add));
        assert_eq!(world.send_wait(ann, "bob", 1, "2").0, 4);
        assert_eq!(world.send_wait(bob, "ann", 1, "3").0, 1, "one direction only");
        world.request_wait("bob", change(ListChange::Remove));
        assert_eq!(world.send_wait(ann, "bob", 1, "4").0, 1);
        assert_eq!(world.received(bob), [1, 3]);
    });
}

#[test]
fn membership_reply_waits_for_conversations() {
    on_one_and_three_shards(|mut world| {
        world.hold_commits = true;
        let members: Vec<_> = (0..20).map(|n| format!("m{n}").as_str().into()).collect();
        let channel = ChannelId::new("g", 2);
        let request =
            Request::WriteChannel { channel: channel.clone(), info: None, reset: false, members };
        let token = world.request("g", request);
        world.run();
        assert!(world.take_reply(token).is_none());
        world.release_commits();
        assert!(matches!(world.take_reply(token), Some(Reply::Done)));
        assert_eq!(world.store().conversations().len(), 20);
        world.advance(2_000);
        assert!(!world.store().has_outbox_rows(), "acknowledged rows are deleted");
    });
}

#[test]
fn outbox_survives_restart_and_applies_once() {
    on_one_and_three_shards(|mut world| {
        world.create_group("warm", &["ann"]);
        world.hold_commits = true;
        let ann = world.connect("ann");
        world.send(ann, "bob", 1, "1");
        world.run();
        // Only the message itself is committed; then the process dies.
        let (settings, mut logs) = ((*world.settings).clone(), world.logs.clone());
        world.release_commits();
        for (raft_group, log) in &world.logs {
            let known = logs.entry(*raft_group).or_default();
            if known.len() < log.len() && *raft_group == PERSON_CHANNEL.raft_group(8) {
                known.push(log[known.len()].clone());
            }
        }
        let mut world = World::recover(settings, Store::default(), logs);
        world.advance(5_000);
        let conversations = world.store().conversations();
        let uids: Vec<&str> =
            conversations.keys().filter(|(_, c)| c.kind == 1).map(|(u, _)| &**u).collect();
        assert_eq!(uids, ["ann", "bob"]);
        assert!(!world.store().has_outbox_rows());
    });
}

static PERSON_CHANNEL: std::sync::LazyLock<ChannelId> =
    std::sync::LazyLock::new(|| ChannelId::new(person_channel("ann", "bob"), 1));

#[test]
fn full_replay_matches_snapshot_replay() {
    on_one_and_three_shards(|mut world| {
        let ann = world.connect("ann");
        world.create_group("g", &["ann", "bob", "eve"]);
        let mut half = Store::default();
        for n in 0..60 {
            world.send_wait(
                ann,
                if n % 3 == 0 { "g" } else { "bob" },
                if n % 3 == 0 { 2 } else { 1 },
                &format!("{}", n % 40),
            );
            if n == 30 {
                half = world.store().clone();
            }
        }
        world.advance(2_000);
        let settings = (*world.settings).clone();
        let cold = World::replica(settings.clone(), Store::default(), world.logs.clone(), false);
        let warm = World::replica(settings, half, world.logs.clone(), false);
        assert_eq!(cold.store(), world.store());
        assert_eq!(warm.store(), world.store());
    });
}

#[test]
fn same_device_replaces_older_session() {
    on_one_and_three_shards(|mut world| {
        let (old, _) = world.try_connect("ann", "phone", 0, "");
        let (other, _) = world.try_connect("ann", "tablet", 0, "");
        let (new, _) = world.try_connect("ann", "phone", 0, "");
        assert!(world.is_closed(old) && !world.is_closed(other) && !world.is_closed(new));
        let bob = world.connect("bob");
        world.send_wait(bob, "ann", 1, "1");
        assert_eq!((world.received(other), world.received(new)), (vec![1], vec![1]));
    });
}

#[test]
fn master_login_kicks_other_devices() {
    let settings =
        Settings { token_auth: true, raft_group_count: 8, shard_count: 2, ..Settings::default() };
    let mut world = World::with(settings);
    let token = |token: &str| Request::SetToken {
        uid: "ann".into(),
        device_flag: 0,
        device_level: 1,
        token: token.into(),
    };
    world.request_wait("ann", token("t"));
    let (rejected, response) = world.try_connect("ann", "phone", 0, "wrong");
    assert_eq!(response["error"]["code"], 2);
    assert!(world.is_closed(rejected));
    let (old, _) = world.try_connect("ann", "phone", 0, "t");
    let (new, _) = world.try_connect("ann", "tablet", 0, "t");
    assert_eq!(world.take_output(old)[0]["params"]["reason"], "login in other device");
    assert!(world.is_closed(old));
    world.request_wait("ann", token("t2"));
    assert_eq!(world.take_output(new)[0]["params"]["reasonCode"], 12);
    assert!(world.is_closed(new));
}

#[test]
fn device_quit_closes_sessions() {
    on_one_and_three_shards(|mut world| {
        let (phone, _) = world.try_connect("ann", "phone", 0, "");
        let (other, _) = world.try_connect("ann", "car", 7, "");
        let bob = world.connect("bob");
        let quit = |device_flags| Request::QuitDevices { uid: "ann".into(), device_flags };
        world.request_wait("ann", quit(vec![7]));
        assert!(world.is_closed(other) && !world.is_closed(phone));
        world.request_wait("ann", quit((0..=255).collect()));
        assert!(world.is_closed(phone) && !world.is_closed(bob));
    });
}

#[test]
fn unacked_recv_is_retransmitted_five_times() {
    let mut world = World::new(1);
    let (ann, bob) = (world.connect("ann"), world.connect("bob"));
    world.send_wait(ann, "bob", 1, "1");
    for _ in 0..10 {
        world.advance(60_000);
        for client in [ann, bob] {
            world.write(client, &serde_json::json!({"method": "ping", "id": "p"}));
        }
        world.run();
    }
    assert_eq!(world.received(bob), [1; 6]);
}

#[test]
fn suspended_client_gets_no_retransmissions_until_it_resumes() {
    let ping = serde_json::json!({"method": "ping", "id": "p"});
    let mut world = World::new(1);
    let (ann, bob) = (world.connect("ann"), world.connect("bob"));
    // The client's last ping crosses the message in flight.
    world.send_wait(ann, "bob", 1, "1");
    world.write(bob, &ping);
    world.advance(175_000);
    assert_eq!(world.received(bob), [1]);
    world.write(bob, &ping);
    world.advance(5_000);
    assert_eq!(world.received(bob), [0; 0]);
    // The client is active again but has not acknowledged the message.
    world.advance(30_000);
    assert_eq!(world.received(bob), [1]);
}

#[test]
fn idle_timeout_applies_before_and_after_connect() {
    let mut world = World::new(1);
    let (mute, ann) = (world.open(), world.connect("ann"));
    world.advance(2_500);
    assert!(world.is_closed(mute) && !world.is_closed(ann));
    world.advance(181_000);
    assert!(world.is_closed(ann));
}

#[test]
fn uncommitted_requests_time_out() {
    let mut world = World::new(1);
    let ann = world.connect("ann");
    world.hold_commits = true;
    world.send(ann, "bob", 1, "1");
    let token = world.request(
        "g",
        Request::WriteChannel {
            channel: ChannelId::new("g", 2),
            info: None,
            reset: false,
            members: Vec::new(),
        },
    );
    world.advance(6_500);
    assert!(matches!(world.take_reply(token), Some(Reply::Failed(_))));
    assert_eq!(world.take_output(ann)[0]["result"]["reasonCode"], 15);
    world.release_commits();
    assert_eq!(world.send_wait(ann, "bob", 1, "1").1, 1, "a retry after a timeout is deduplicated");
}

#[test]
fn proxy_header_requires_trusted_peer() {
    let peer_of = |trusted: &str, socket: &str| {
        let trusted_proxies = trusted.split_whitespace().map(|b| b.parse::<Cidr>().unwrap());
        let mut world = World::with(Settings {
            raft_group_count: 8,
            trusted_proxies: trusted_proxies.collect(),
            ..crate::settings_without_tokens()
        });
        let client = world.open_from(socket);
        world.write_bytes(client, b"PROXY TCP4 9.8.7.6 10.0.0.1 4711 5100\r\n");
        world.run();
        let Reply::Connections(infos) = world.request_wait("x", Request::Connections) else {
            panic!("no connections");
        };
        assert!(!world.is_closed(client), "the header is skipped either way");
        infos[0].peer.to_string()
    };
    assert_eq!(peer_of("", "127.0.0.1:9"), "9.8.7.6:4711");
    assert_eq!(peer_of("", "8.8.8.8:9"), "8.8.8.8:9");
    assert_eq!(peer_of("8.8.8.0/24", "8.8.8.8:9"), "9.8.7.6:4711");
    assert_eq!(peer_of("8.8.8.0/24", "127.0.0.1:9"), "127.0.0.1:9");
}

/// Otherwise a proxy's clients would share one limit, or forged addresses would bypass it.
#[test]
fn connection_limit_uses_forwarded_address() {
    let mut world =
        World::with(Settings { counts_addresses: true, ..crate::settings_without_tokens() });
    let connect = br#"{"method":"connect","id":"c","params":{"uid":"ann","deviceId":"d"}}"#;
    for (from, header) in [
        ("10.0.0.1:9", "PROXY TCP4 9.8.7.6 10.0.0.1 4711 5100\r\n"),
        ("10.0.0.1:9", ""),
        ("8.8.8.8:9", "PROXY TCP4 9.8.7.6 10.0.0.1 4711 5100\r\n"),
    ] {
        let client = world.open_from(from);
        world.write_bytes(client, &[header.as_bytes(), connect].concat());
        world.run();
    }
    // The last one was counted when it was accepted.
    assert_eq!(
        world.client_addresses,
        ["9.8.7.6", "10.0.0.1"].map(|ip| ip.parse::<IpAddr>().unwrap())
    );
}

#[test]
fn next_leader_completes_pending_sends() {
    let mut world = World::new(1);
    let ann = world.connect("ann");
    world.send_wait(ann, "bob", 1, "0");
    world.hold_commits = true;
    world.send(ann, "bob", 1, "1");
    world.run();
    world.send(ann, "bob", 1, "2");
    world.run();
    world.lead_all(false);
    assert!(world.take_output(ann).is_empty());
    world.release_commits();
    world.lead_all(true);
    let responses: Vec<(String, u64)> = world
        .take_output(ann)
        .iter()
        .map(|o| (o["id"].as_str().unwrap().into(), o["result"]["messageSeq"].as_u64().unwrap()))
        .collect();
    assert_eq!(responses, [("1".into(), 2), ("2".into(), 3)]);
}

#[test]
fn requests_time_out_without_leader() {
    let mut world = World::new(1);
    let ann = world.connect("ann");
    world.send_wait(ann, "bob", 1, "0");
    world.lead_all(false);
    world.send(ann, "bob", 1, "1");
    let token = world.request("bob", Request::Conversations { uid: "bob".into() });
    world.advance(4_000);
    assert!(world.take_output(ann).is_empty());
    world.advance(2_000);
    assert_eq!(world.take_output(ann)[0]["result"]["reasonCode"], 15);
    let response = world.take_reply(token);
    assert!(matches!(response, Some(Reply::Failed(Failure::NoLeader))), "{response:?}");
}

#[test]
fn g18_sessions_per_user_are_limited() {
    let settings = Settings {
        sessions_per_user_max: 2,
        raft_group_count: 8,
        ..crate::settings_without_tokens()
    };
    let mut world = World::with(settings);
    let (first, _) = world.try_connect("ann", "a", 0, "");
    world.try_connect("ann", "b", 0, "");
    let (third, response) = world.try_connect("ann", "c", 0, "");
    assert_eq!(response["error"]["code"], 22);
    assert!(world.is_closed(third) && !world.is_closed(first));
    world.connect("bob");
    // A reconnecting device replaces its old session.
    let (again, response) = world.try_connect("ann", "a", 0, "");
    assert_eq!(response["result"]["reasonCode"], 1);
    assert!(world.is_closed(first) && !world.is_closed(again));
}
