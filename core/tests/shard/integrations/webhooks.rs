//! Webhook event queueing and dispatch (decision 0013).

use crate::world::World;
use jindou_core::{
    effect::Event,
    model::{
        cluster_time::ClusterTime,
        id::{ChannelId, person_channel},
        row::UnreadRange,
        webhook_event::{Dispatch, WebhookEvent, webhook_flag},
    },
    request::{Reply, Request},
    settings::Settings,
};
use serde_json::json;

fn world(change: impl FnOnce(&mut Settings)) -> World {
    let mut settings = Settings {
        webhook_flags: webhook_flag::ALL,
        status_webhook_on: true,
        shard_count: 3,
        ..crate::settings_without_tokens()
    };
    change(&mut settings);
    World::with(settings)
}

/// The events dispatched since the last call, and a short description of each.
fn take_dispatched(world: &mut World) -> (Vec<Dispatch>, Vec<String>) {
    let dispatches = std::mem::take(&mut world.dispatched);
    let events = dispatches.iter().map(|dispatch| match &dispatch.event {
        WebhookEvent::Stored(message) => format!("notify {}", message.seq),
        WebhookEvent::Offline { message, uids } => {
            let mut uids = uids.clone();
            uids.sort_unstable();
            format!("offline {} {}", message.seq, uids.join(","))
        }
        WebhookEvent::Changed(record) => format!("changed {}", record.event.seq),
        WebhookEvent::Status(item) => {
            let mut parts: Vec<&str> = item.split('-').collect();
            // Drop the connection ID.
            parts.remove(3);
            parts.join("-")
        }
    });
    let events = events.collect();
    (dispatches, events)
}

fn acknowledge(world: &mut World, dispatches: &[Dispatch]) {
    for dispatch in dispatches {
        world.ack_dispatch(dispatch);
    }
    world.run();
}

#[test]
fn acknowledged_event_is_deleted() {
    let mut world = world(|settings| settings.status_webhook_on = false);
    world.create_group("g", &["ann", "bob", "eve"]);
    let ann = world.connect("ann");
    world.connect("bob");
    world.send_wait(ann, "g", 2, "1");
    world.send_wait(ann, "g", 2, "2");
    let (dispatches, mut events) = take_dispatched(&mut world);
    events.sort_unstable();
    // Without tokens every device is a slave, so even connected users have no master session.
    assert_eq!(events, ["notify 1", "notify 2", "offline 1 bob,eve", "offline 2 bob,eve"]);
    assert_eq!(world.store().webhooks().len(), 2);
    let group = ChannelId::new("g", 2);
    let pending = |world: &mut World, first| {
        let request = Request::PendingWebhooks { channel: ChannelId::new("g", 2), first };
        let reply = world.request_wait("g", request);
        let Reply::PendingWebhooks { messages, next } = reply else { panic!("{reply:?}") };
        (messages, next)
    };
    let both = vec![(group.clone(), 1), (group.clone(), 2)];
    assert_eq!(pending(&mut world, 0), (both, Some(3)));
    let second: Vec<Dispatch> = dispatches.iter().filter(|d| d.number == 2).cloned().collect();
    acknowledge(&mut world, &second);
    assert_eq!(
        pending(&mut world, 0),
        (vec![(group, 1)], Some(3)),
        "acknowledgements may be out of order"
    );
    acknowledge(&mut world, &dispatches);
    assert!(pending(&mut world, 0).0.is_empty());
    world.advance(1_000);
    assert!(world.store().webhooks().is_empty());
    assert!(take_dispatched(&mut world).1.is_empty());
    world.restart();
    assert!(take_dispatched(&mut world).1.is_empty());
}

#[test]
fn unacknowledged_events_are_resent_after_crash_and_failover() {
    let mut world = world(|settings| settings.status_webhook_on = false);
    let ann = world.connect("ann");
    world.send_wait(ann, "bob", 1, "1");
    world.send_wait(ann, "bob", 1, "2");
    let (dispatches, _) = take_dispatched(&mut world);
    let first: Vec<Dispatch> =
        dispatches.iter().filter(|dispatch| dispatch.number == 1).cloned().collect();
    assert_eq!(first.len(), 2);
    acknowledge(&mut world, &first);
    world.advance(1_000);
    world.restart();
    world.advance(1_000);
    let mut events = take_dispatched(&mut world).1;
    events.sort_unstable();
    assert_eq!(events, ["notify 2", "offline 2 bob"]);
    world.lead_all(false);
    world.lead_all(true);
    world.advance(1_000);
    assert_eq!(take_dispatched(&mut world).1.len(), 2);
    // Acknowledgements for an earlier leader are ignored.
    acknowledge(&mut world, &dispatches);
    world.advance(1_000);
    assert_eq!(world.store().webhooks().len(), 1);
}

/// For example, an endpoint that returns an error for every msg.notify.
#[test]
fn failing_endpoint_blocks_no_send_and_backlog_is_logged() {
    let mut world = world(|settings| {
        (settings.webhook_flags, settings.status_webhook_on) = (webhook_flag::STORED, false);
    });
    let ann = world.connect("ann");
    for n in 1..=600 {
        assert_eq!(world.send_wait(ann, "bob", 1, &n.to_string()).0, 1);
    }
    assert_eq!(take_dispatched(&mut world).0.len(), 512);
    world.advance(30_000);
    world.advance(31_000);
    assert_eq!(world.warnings.len(), 1, "{:?}", world.warnings);
    let expected = r#"count=88 reason="512 events"#;
    assert!(world.warnings[0].contains(expected), "{:?}", world.warnings);
}

#[test]
fn window_limits_in_flight_events_without_loss() {
    let mut world = world(|settings| {
        (settings.webhook_flags, settings.status_webhook_on) = (webhook_flag::STORED, false);
    });
    let ann = world.connect("ann");
    for n in 1..=1_500 {
        world.send_wait(ann, "bob", 1, &n.to_string());
    }
    let mut seqs = Vec::new();
    loop {
        let (dispatches, _) = take_dispatched(&mut world);
        assert!(dispatches.len() <= 512, "{}", dispatches.len());
        if dispatches.is_empty() {
            break;
        }
        for dispatch in &dispatches {
            let WebhookEvent::Stored(message) = &dispatch.event else { panic!("{dispatch:?}") };
            seqs.push(message.seq);
        }
        acknowledge(&mut world, &dispatches);
        world.advance(600);
    }
    assert_eq!(seqs, (1..=1_500).collect::<Vec<u64>>());
    assert!(world.store().webhooks().is_empty());
}

#[test]
fn offline_events_of_a_large_group_do_not_wait_for_notify_batches() {
    let mut world = world(|settings| settings.status_webhook_on = false);
    let members = Vec::from_iter((0..1_000).map(|n| format!("u{n}")));
    world.create_group("g", &Vec::from_iter(members.iter().map(String::as_str)));
    let sender = world.connect("u0");
    for n in 0..100 {
        world.send_wait(sender, "g", 2, &n.to_string());
    }
    let mut count = 0;
    while count < 100 {
        let (mut dispatches, _) = take_dispatched(&mut world);
        dispatches.retain(Dispatch::is_offline);
        assert!((1..=25).contains(&dispatches.len()), "{} after {count}", dispatches.len());
        count += dispatches.len();
        acknowledge(&mut world, &dispatches);
        world.run();
    }
}

#[test]
fn stuck_event_does_not_block_others() {
    let mut world = world(|settings| {
        (settings.webhook_flags, settings.status_webhook_on) = (webhook_flag::STORED, false);
    });
    let ann = world.connect("ann");
    let mut count = 0;
    for n in 1..=1_200 {
        world.send_wait(ann, "bob", 1, &n.to_string());
        let (dispatches, _) = take_dispatched(&mut world);
        count += dispatches.len();
        let others: Vec<Dispatch> =
            dispatches.into_iter().filter(|dispatch| dispatch.number != 1).collect();
        acknowledge(&mut world, &others);
    }
    assert_eq!(count, 1_200);
}

#[test]
fn size_and_age_limits_drop_oldest_events() {
    let mut full = world(|settings| {
        (settings.webhook_flags, settings.status_webhook_on) = (webhook_flag::STORED, false);
        settings.webhook_queue_size_max = 2_000;
    });
    let ann = full.connect("ann");
    for n in 1..=100 {
        full.send_wait(ann, "bob", 1, &n.to_string());
    }
    full.advance(1_000);
    let left: Vec<u64> = full.store().webhooks().keys().map(|(_, number)| *number).collect();
    assert!(!left.is_empty() && left.len() < 40, "{left:?}");
    assert_eq!(left.last(), Some(&100));
    assert!(
        full.warnings.iter().any(|text| text.contains("queue size limit exceeded")),
        "{:?}",
        full.warnings
    );

    let mut old = world(|settings| {
        (settings.webhook_flags, settings.status_webhook_on) = (webhook_flag::STORED, false);
        settings.webhook_retention_ms = 60_000;
    });
    let ann = old.connect("ann");
    old.send_wait(ann, "bob", 1, "1");
    old.advance(50_000);
    assert_eq!(old.store().webhooks().len(), 1);
    old.advance(50_000);
    assert!(old.store().webhooks().is_empty());
    assert!(
        old.warnings.iter().any(|text| text.contains("not acknowledged before expiry")),
        "{:?}",
        old.warnings
    );
}

#[test]
fn clock_that_is_ahead_of_the_majority_expires_no_event() {
    let mut world = world(|settings| {
        (settings.webhook_flags, settings.status_webhook_on) = (webhook_flag::STORED, false);
        settings.webhook_retention_ms = 60_000;
    });
    let offset_ms = world.now.unix_ms - world.now.mono_ms.cast_signed();
    let (lower_ms, upper_ms, limit_ms) = (offset_ms, offset_ms, offset_ms);
    let time = ClusterTime::Medians { lower_ms, upper_ms, limit_ms, has_age_limit: false };
    world.broadcast(0, || Event::ClusterTime(time));
    let ann = world.connect("ann");
    world.send_wait(ann, "bob", 1, "1");
    world.now.unix_ms += 3 * 86_400_000;
    world.advance(50_000);
    assert_eq!(world.store().webhooks().len(), 1);
    world.advance(50_000);
    assert!(world.store().webhooks().is_empty());
}

#[test]
fn status_events_carry_counts_after_change() {
    let mut world = world(|settings| settings.webhook_flags = 0);
    let ann = world.connect("ann");
    world.connect("bob");
    world.disconnect(ann);
    world.run();
    let events = take_dispatched(&mut world).1;
    let of = |uid: &str| -> Vec<String> {
        events.iter().filter(|event| event.starts_with(uid)).cloned().collect()
    };
    assert_eq!(of("ann"), ["ann-0-1-1-1", "ann-0-0-0-0"]);
    assert_eq!(of("bob"), ["bob-0-1-1-1"]);
}

#[test]
fn user_absent_after_restart_is_reported_offline() {
    let mut world = world(|settings| settings.webhook_flags = 0);
    world.connect("ann");
    world.connect("bob");
    let dispatches = take_dispatched(&mut world).0;
    acknowledge(&mut world, &dispatches);
    for again in [false, true] {
        world.restart();
        world.connect("ann");
        world.advance(29_000);
        assert_eq!(take_dispatched(&mut world).1.last().unwrap(), "ann-0-1-1-1");
        world.advance(3_000);
        let (dispatches, events) = take_dispatched(&mut world);
        let want: &[&str] = if again { &[] } else { &["bob-0-0-0-0"] };
        assert_eq!(events, want);
        acknowledge(&mut world, &dispatches);
    }
}

/// A world in which `ann` has a master device for each of these flags.
fn with_master_devices(flags: &[u8]) -> (World, Vec<crate::world::Client>) {
    let mut world = world(|settings| {
        (settings.webhook_flags, settings.status_webhook_on) = (webhook_flag::OFFLINE, false);
        settings.token_auth = true;
        settings.unacked_count_max = 2;
    });
    let mut login = |uid: &str, device_flag: u8| {
        let (token, device_level) = ("t".to_owned(), 1);
        let request = Request::SetToken { uid: uid.into(), device_flag, device_level, token };
        world.request_wait(uid, request);
        world.try_connect(uid, "d", device_flag, "t").0
    };
    let mut clients = vec![login("bob", 0)];
    clients.extend(flags.iter().map(|flag| login("ann", *flag)));
    (world, clients)
}

#[test]
fn unacked_message_triggers_offline_event_on_disconnect() {
    for is_idle in [false, true] {
        let (mut world, clients) = with_master_devices(&[0]);
        let (bob, ann) = (clients[0], clients[1]);
        world.send_wait(bob, "ann", 1, "1");
        world.send_wait(bob, "ann", 1, "2");
        let first = world.take_output(ann).remove(0)["params"].clone();
        let ack = json!({"messageId": first["messageId"], "messageSeq": first["messageSeq"]});
        world.write(ann, &json!({"method": "recvack", "params": ack}));
        world.run();
        assert!(take_dispatched(&mut world).1.is_empty(), "ann is online");
        if is_idle {
            world.advance(200_000);
            assert!(world.is_closed(ann));
        } else {
            world.disconnect(ann);
            world.run();
        }
        assert_eq!(take_dispatched(&mut world).1, ["offline 2 ann"]);
    }
}

#[test]
fn unacked_message_triggers_offline_event_on_server_close() {
    let log_out = |world: &mut World| {
        world
            .request_wait("ann", Request::QuitDevices { uid: "ann".into(), device_flags: vec![0] });
    };
    for end in [log_out, World::drain] {
        let (mut world, clients) = with_master_devices(&[0]);
        world.send_wait(clients[0], "ann", 1, "1");
        end(&mut world);
        assert!(world.is_closed(clients[1]));
        assert_eq!(take_dispatched(&mut world).1, ["offline 1 ann"]);
    }
}

#[test]
fn exhausted_retries_trigger_offline_event_on_disconnect() {
    let (mut world, clients) = with_master_devices(&[0]);
    let (bob, ann) = (clients[0], clients[1]);
    world.send_wait(bob, "ann", 1, "1");
    for _ in 0..20 {
        world.advance(30_000);
        world.write(ann, &json!({"method": "ping", "id": "p"}));
    }
    assert_eq!(world.received(ann), [1; 6], "one push and five retransmissions");
    assert!(take_dispatched(&mut world).1.is_empty(), "ann is online");
    world.disconnect(ann);
    world.run();
    assert_eq!(take_dispatched(&mut world).1, ["offline 1 ann"]);
}

#[test]
fn unacked_overflow_on_silent_master_triggers_offline_event() {
    let (mut world, clients) = with_master_devices(&[0]);
    let (bob, ann) = (clients[0], clients[1]);
    for number in ["1", "2", "3"] {
        world.send_wait(bob, "ann", 1, number);
    }
    assert!(take_dispatched(&mut world).1.is_empty(), "ann may still be reading");
    world.advance(31_000);
    world.send_wait(bob, "ann", 1, "4");
    assert_eq!(take_dispatched(&mut world).1, ["offline 2 ann"]);
    world.disconnect(ann);
    world.run();
    assert_eq!(take_dispatched(&mut world).1, ["offline 3 ann", "offline 4 ann"]);
}

#[test]
fn second_master_device_suppresses_offline_event() {
    let (mut world, clients) = with_master_devices(&[0, 1]);
    world.send_wait(clients[0], "ann", 1, "1");
    world.disconnect(clients[1]);
    world.run();
    assert!(take_dispatched(&mut world).1.is_empty());
    world.disconnect(clients[2]);
    world.run();
    assert_eq!(take_dispatched(&mut world).1, ["offline 1 ann"]);
}

#[test]
fn master_login_invalidates_cached_unread_count() {
    let (mut world, clients) = with_master_devices(&[]);
    world.send_wait(clients[0], "ann", 1, "1");
    let channel = ChannelId::new(person_channel("ann", "bob"), 1);
    let cached = |world: &mut World, seq| {
        let request = Request::Unread { uid: "ann".into(), new: Some((channel.clone(), seq)) };
        world.request_wait("ann", request)
    };
    assert_eq!(cached(&mut world, 1), Reply::Unread(None));
    let cache = |world: &mut World| {
        let end = UnreadRange { channel: channel.clone(), last_seq: 1, read_to: 0 };
        let request = Request::CacheUnread { uid: "ann".into(), ends: vec![end] };
        assert_eq!(world.request_wait("ann", request), Reply::Done);
    };
    cache(&mut world);
    assert_eq!(cached(&mut world, 2), Reply::Unread(Some(2)));
    world.request_wait(
        "ann",
        Request::ReadTo { uid: "ann".into(), channel: channel.clone(), seq: 1 },
    );
    assert_eq!(cached(&mut world, 3), Reply::Unread(Some(2)));
    let token = Request::SetToken {
        uid: "ann".into(),
        device_flag: 0,
        device_level: 1,
        token: "t".to_owned(),
    };
    world.request_wait("ann", token);
    world.try_connect("ann", "d", 0, "t");
    assert_eq!(cached(&mut world, 4), Reply::Unread(None));
    // A count that started before the login is discarded.
    cache(&mut world);
    assert_eq!(cached(&mut world, 4), Reply::Unread(None));
}

#[test]
fn no_events_are_queued_without_endpoint() {
    let mut world =
        world(|settings| (settings.webhook_flags, settings.status_webhook_on) = (0, false));
    let ann = world.connect("ann");
    world.send_wait(ann, "bob", 1, "1");
    assert!(world.store().webhooks().is_empty());
    assert!(world.store().raft_groups().all(|rows| rows.webhook_queue_head.is_none()));
    assert!(world.dispatched.is_empty());
}

#[test]
fn plugins_get_events_without_webhook() {
    let mut world =
        world(|settings| (settings.webhook_flags, settings.status_webhook_on) = (0, false));
    let ann = world.connect("ann");
    world.send_wait(ann, "bob", 1, "1");
    assert!(take_dispatched(&mut world).0.is_empty());
    world.set_subscriptions(webhook_flag::ALL);
    world.send_wait(ann, "bob", 1, "2");
    let (dispatches, mut events) = take_dispatched(&mut world);
    events.sort_unstable();
    assert_eq!(events, ["notify 2", "offline 2 bob"]);
    // Events queued for a removed plugin are deleted once they have no subscriber.
    world.set_subscriptions(0);
    acknowledge(&mut world, &dispatches);
    world.send_wait(ann, "bob", 1, "3");
    world.advance(1_000);
    assert!(take_dispatched(&mut world).0.is_empty() && world.store().webhooks().is_empty());
}
