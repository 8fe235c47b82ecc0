//! Webhook event queueing and dispatch (decision 0013).

use crate::world::World;
use jindou_core::{
    id::{ChannelId, person_channel},
    notice::{Dispatch, WebhookEvent, tell},
    request::{Reply, Request},
    row::ConversationEnd,
    settings::Settings,
};
use serde_json::json;

fn world(change: impl FnOnce(&mut Settings)) -> World {
    let mut settings =
        Settings { tells: tell::ALL, tells_status: true, shard_count: 3, ..Settings::default() };
    change(&mut settings);
    World::with(settings)
}

/// The events dispatched since the last call, and a short description of each.
fn told(world: &mut World) -> (Vec<Dispatch>, Vec<String>) {
    let dispatches = std::mem::take(&mut world.told);
    let words = dispatches.iter().map(|dispatch| match &dispatch.what {
        WebhookEvent::Stored(message) => format!("notify {}", message.seq),
        WebhookEvent::Offline { message, uids } => {
            let mut uids = uids.clone();
            uids.sort_unstable();
            format!("offline {} {}", message.seq, uids.join(","))
        }
        WebhookEvent::Status(item) => {
            let mut parts: Vec<&str> = item.split('-').collect();
            // Drop the connection ID.
            parts.remove(3);
            parts.join("-")
        }
    });
    let words = words.collect();
    (dispatches, words)
}

fn take(world: &mut World, dispatches: &[Dispatch]) {
    for dispatch in dispatches {
        world.taken(dispatch);
    }
    world.run();
}

#[test]
fn a_message_is_told_once_taken_and_its_row_goes() {
    let mut world = world(|settings| settings.tells_status = false);
    world.group("g", &["ann", "bob", "eve"]);
    let ann = world.connect("ann");
    world.connect("bob");
    world.send_wait(ann, "g", 2, "1");
    world.send_wait(ann, "g", 2, "2");
    let (dispatches, mut words) = told(&mut world);
    words.sort_unstable();
    // Without tokens every device is a slave, so even connected users have no master session.
    assert_eq!(words, ["notify 1", "notify 2", "offline 1 bob,eve", "offline 2 bob,eve"]);
    assert_eq!(world.store.notices.len(), 2);
    world.write_format(3);
    let group = ChannelId::new("g", 2);
    let untold = |world: &mut World, first| {
        let request = Request::Untold { channel: ChannelId::new("g", 2), first };
        let reply = world.ask_wait("g", request);
        let Reply::Untold { messages, next } = reply else { panic!("{reply:?}") };
        (messages, next)
    };
    let both = vec![(group.clone(), 1), (group.clone(), 2)];
    assert_eq!(untold(&mut world, 0), (both, Some(3)));
    let second: Vec<Dispatch> = dispatches.iter().filter(|d| d.number == 2).cloned().collect();
    take(&mut world, &second);
    assert_eq!(untold(&mut world, 0), (vec![(group, 1)], Some(3)), "acknowledgements may be out of order");
    take(&mut world, &dispatches);
    assert!(untold(&mut world, 0).0.is_empty());
    world.advance(1_000);
    assert!(world.store.notices.is_empty());
    assert!(told(&mut world).1.is_empty());
    world.restart();
    assert!(told(&mut world).1.is_empty());
}

#[test]
fn what_was_not_taken_is_told_again_after_a_crash_and_by_the_next_leader() {
    let mut world = world(|settings| settings.tells_status = false);
    let ann = world.connect("ann");
    world.send_wait(ann, "bob", 1, "1");
    world.send_wait(ann, "bob", 1, "2");
    let (dispatches, _) = told(&mut world);
    let first: Vec<Dispatch> =
        dispatches.iter().filter(|dispatch| dispatch.number == 1).cloned().collect();
    assert_eq!(first.len(), 2);
    take(&mut world, &first);
    world.advance(1_000);
    world.restart();
    world.advance(1_000);
    let mut words = told(&mut world).1;
    words.sort_unstable();
    assert_eq!(words, ["notify 2", "offline 2 bob"]);
    world.lead_all(false);
    world.lead_all(true);
    world.advance(1_000);
    assert_eq!(told(&mut world).1.len(), 2);
    // Acknowledgements for an earlier leader are ignored.
    take(&mut world, &dispatches);
    world.advance(1_000);
    assert_eq!(world.store.notices.len(), 1);
}

/// For example, an endpoint that returns an error for every msg.notify.
#[test]
fn a_receiver_that_takes_nothing_holds_up_no_send_and_the_log_says_what_waits() {
    let mut world = world(|settings| {
        (settings.tells, settings.tells_status) = (tell::STORED, false);
    });
    let ann = world.connect("ann");
    for n in 1..=600 {
        assert_eq!(world.send_wait(ann, "bob", 1, &n.to_string()).0, 1);
    }
    assert_eq!(told(&mut world).0.len(), 512);
    world.advance(30_000);
    world.advance(31_000);
    assert_eq!(world.warnings.len(), 1, "{:?}", world.warnings);
    let wanted = "queued=88 in_flight=512";
    assert!(world.warnings[0].contains(wanted), "{:?}", world.warnings);
}

#[test]
fn a_window_bounds_what_is_under_way_and_nothing_is_left_out() {
    let mut world = world(|settings| {
        (settings.tells, settings.tells_status) = (tell::STORED, false);
    });
    let ann = world.connect("ann");
    for n in 1..=1_500 {
        world.send_wait(ann, "bob", 1, &n.to_string());
    }
    let mut seqs = Vec::new();
    loop {
        let (dispatches, _) = told(&mut world);
        assert!(dispatches.len() <= 512, "{}", dispatches.len());
        if dispatches.is_empty() {
            break;
        }
        for dispatch in &dispatches {
            let WebhookEvent::Stored(message) = &dispatch.what else { panic!("{dispatch:?}") };
            seqs.push(message.seq);
        }
        take(&mut world, &dispatches);
        world.advance(600);
    }
    assert_eq!(seqs, (1..=1_500).collect::<Vec<u64>>());
    assert!(world.store.notices.is_empty());
}

#[test]
fn one_that_is_never_taken_holds_up_no_other() {
    let mut world = world(|settings| {
        (settings.tells, settings.tells_status) = (tell::STORED, false);
    });
    let ann = world.connect("ann");
    let mut count = 0;
    for n in 1..=1_200 {
        world.send_wait(ann, "bob", 1, &n.to_string());
        let (dispatches, _) = told(&mut world);
        count += dispatches.len();
        let others: Vec<Dispatch> =
            dispatches.into_iter().filter(|dispatch| dispatch.number != 1).collect();
        take(&mut world, &others);
    }
    assert_eq!(count, 1_200);
}

#[test]
fn when_too_many_or_too_old_the_oldest_go_and_it_is_said() {
    let mut full = world(|settings| {
        (settings.tells, settings.tells_status) = (tell::STORED, false);
        settings.notices_size_max = 2_000;
    });
    let ann = full.connect("ann");
    for n in 1..=100 {
        full.send_wait(ann, "bob", 1, &n.to_string());
    }
    full.advance(1_000);
    let left: Vec<u64> = full.store.notices.keys().map(|(_, number)| *number).collect();
    assert!(!left.is_empty() && left.len() < 40, "{left:?}");
    assert_eq!(left.last(), Some(&100));
    assert!(full.warnings.iter().any(|text| text.contains("queue size limit exceeded")), "{:?}", full.warnings);

    let mut old = world(|settings| {
        (settings.tells, settings.tells_status) = (tell::STORED, false);
        settings.notice_ms_max = 60_000;
    });
    let ann = old.connect("ann");
    old.send_wait(ann, "bob", 1, "1");
    old.advance(50_000);
    assert_eq!(old.store.notices.len(), 1);
    old.advance(50_000);
    assert!(old.store.notices.is_empty());
    assert!(old.warnings.iter().any(|text| text.contains("not acknowledged before expiry")), "{:?}", old.warnings);
}

#[test]
fn sessions_are_told_with_the_counts_after_the_change() {
    let mut world = world(|settings| settings.tells = 0);
    let ann = world.connect("ann");
    world.connect("bob");
    world.close(ann);
    world.run();
    let words = told(&mut world).1;
    let of = |uid: &str| -> Vec<String> {
        words.iter().filter(|word| word.starts_with(uid)).cloned().collect()
    };
    assert_eq!(of("ann"), ["ann-0-1-1-1", "ann-0-0-0-0"]);
    assert_eq!(of("bob"), ["bob-0-1-1-1"]);
}

#[test]
fn who_does_not_come_back_after_a_stop_of_the_server_is_told_to_be_offline() {
    let mut world = world(|settings| settings.tells = 0);
    world.write_format(3);
    world.connect("ann");
    world.connect("bob");
    let dispatches = told(&mut world).0;
    take(&mut world, &dispatches);
    for again in [false, true] {
        world.restart();
        world.write_format(3);
        world.connect("ann");
        world.advance(29_000);
        assert_eq!(told(&mut world).1.last().unwrap(), "ann-0-1-1-1");
        world.advance(3_000);
        let (dispatches, words) = told(&mut world);
        let want: &[&str] = if again { &[] } else { &["bob-0-0-0-0"] };
        assert_eq!(words, want);
        take(&mut world, &dispatches);
    }
}

#[test]
fn who_was_online_before_an_upgrade_and_does_not_return_from_the_next_stop_is_told_to_be_offline() {
    let mut world = world(|settings| settings.tells = 0);
    world.connect("ann");
    world.connect("bob");
    let dispatches = told(&mut world).0;
    take(&mut world, &dispatches);
    world.write_format(3);
    world.advance(1_000);
    assert!(told(&mut world).1.is_empty(), "already reported online");
    world.restart();
    world.write_format(3);
    world.connect("ann");
    world.advance(32_000);
    assert_eq!(told(&mut world).1, ["ann-0-1-1-1", "bob-0-0-0-0"]);
}

/// A world in which `ann` has a master device for each of these flags.
fn with_main_devices(flags: &[u8]) -> (World, Vec<crate::world::Client>) {
    let mut world = world(|settings| {
        (settings.tells, settings.tells_status) = (tell::OFFLINE, false);
        settings.token_auth = true;
        settings.unacked_count_max = 2;
    });
    let mut log_in = |uid: &str, device_flag: u8| {
        let (token, device_level) = ("t".to_owned(), 1);
        let request = Request::SetToken { uid: uid.into(), device_flag, device_level, token };
        world.ask_wait(uid, request);
        world.try_connect(uid, "d", device_flag, "t").0
    };
    let mut clients = vec![log_in("bob", 0)];
    clients.extend(flags.iter().map(|flag| log_in("ann", *flag)));
    (world, clients)
}

#[test]
fn what_a_main_device_never_acknowledged_is_told_when_its_connection_ends() {
    for is_idle in [false, true] {
        let (mut world, clients) = with_main_devices(&[0]);
        let (bob, ann) = (clients[0], clients[1]);
        world.send_wait(bob, "ann", 1, "1");
        world.send_wait(bob, "ann", 1, "2");
        let first = world.heard(ann).remove(0)["params"].clone();
        let ack = json!({"messageId": first["messageId"], "messageSeq": first["messageSeq"]});
        world.say(ann, &json!({"method": "recvack", "params": ack}));
        world.run();
        assert!(told(&mut world).1.is_empty(), "ann is online");
        if is_idle {
            world.advance(200_000);
            assert!(world.is_closed(ann));
        } else {
            world.close(ann);
            world.run();
        }
        assert_eq!(told(&mut world).1, ["offline 2 ann"]);
    }
}

#[test]
fn what_a_main_device_never_acknowledged_is_told_when_the_server_ends_its_connection() {
    let log_out = |world: &mut World| {
        world.ask_wait("ann", Request::QuitDevices { uid: "ann".into(), device_flags: vec![0] });
    };
    for end in [log_out, World::drain] {
        let (mut world, clients) = with_main_devices(&[0]);
        world.send_wait(clients[0], "ann", 1, "1");
        end(&mut world);
        assert!(world.is_closed(clients[1]));
        assert_eq!(told(&mut world).1, ["offline 1 ann"]);
    }
}

#[test]
fn what_is_not_repeated_any_more_is_told_when_the_connection_ends() {
    let (mut world, clients) = with_main_devices(&[0]);
    let (bob, ann) = (clients[0], clients[1]);
    world.send_wait(bob, "ann", 1, "1");
    for _ in 0..20 {
        world.advance(30_000);
        world.say(ann, &json!({"method": "ping", "id": "p"}));
    }
    assert_eq!(world.received(ann), [1; 6], "one push and five retransmissions");
    assert!(told(&mut world).1.is_empty(), "ann is online");
    world.close(ann);
    world.run();
    assert_eq!(told(&mut world).1, ["offline 1 ann"]);
}

#[test]
fn a_main_device_that_says_nothing_is_rung_for_what_it_has_no_room_for() {
    let (mut world, clients) = with_main_devices(&[0]);
    let (bob, ann) = (clients[0], clients[1]);
    for number in ["1", "2", "3"] {
        world.send_wait(bob, "ann", 1, number);
    }
    assert!(told(&mut world).1.is_empty(), "ann may still be reading");
    world.advance(31_000);
    world.send_wait(bob, "ann", 1, "4");
    assert_eq!(told(&mut world).1, ["offline 2 ann"]);
    world.close(ann);
    world.run();
    assert_eq!(told(&mut world).1, ["offline 3 ann", "offline 4 ann"]);
}

#[test]
fn who_is_there_with_another_main_device_is_not_rung() {
    let (mut world, clients) = with_main_devices(&[0, 1]);
    world.send_wait(clients[0], "ann", 1, "1");
    world.close(clients[1]);
    world.run();
    assert!(told(&mut world).1.is_empty());
    world.close(clients[2]);
    world.run();
    assert_eq!(told(&mut world).1, ["offline 1 ann"]);
}

#[test]
fn a_count_of_what_somebody_has_not_read_ends_when_its_main_device_is_there() {
    let (mut world, clients) = with_main_devices(&[]);
    world.write_format(3);
    world.send_wait(clients[0], "ann", 1, "1");
    let channel = ChannelId::new(person_channel("ann", "bob"), 1);
    let known = |world: &mut World, seq| {
        let request = Request::Unread { uid: "ann".into(), new: Some((channel.clone(), seq)) };
        world.ask_wait("ann", request)
    };
    assert_eq!(known(&mut world, 1), Reply::Unread(None));
    let keep = |world: &mut World| {
        let end = ConversationEnd { channel: channel.clone(), last_seq: 1, read_to: 0 };
        let request = Request::KeepUnread { uid: "ann".into(), ends: vec![end] };
        assert_eq!(world.ask_wait("ann", request), Reply::Done);
    };
    keep(&mut world);
    assert_eq!(known(&mut world, 2), Reply::Unread(Some(2)));
    world.ask_wait("ann", Request::ReadTo { uid: "ann".into(), channel: channel.clone(), seq: 1 });
    assert_eq!(known(&mut world, 3), Reply::Unread(Some(2)));
    let token = Request::SetToken {
        uid: "ann".into(),
        device_flag: 0,
        device_level: 1,
        token: "t".to_owned(),
    };
    world.ask_wait("ann", token);
    world.try_connect("ann", "d", 0, "t");
    assert_eq!(known(&mut world, 4), Reply::Unread(None));
    // A count that started before the login is discarded.
    keep(&mut world);
    assert_eq!(known(&mut world, 4), Reply::Unread(None));
}

#[test]
fn without_a_receiver_there_are_no_rows() {
    let mut world = world(|settings| (settings.tells, settings.tells_status) = (0, false));
    let ann = world.connect("ann");
    world.send_wait(ann, "bob", 1, "1");
    assert!(world.store.notices.is_empty() && world.store.notice_heads.is_empty());
    assert!(world.told.is_empty());
}

#[test]
fn plugins_hear_of_messages_though_no_webhook_is_set() {
    let mut world = world(|settings| (settings.tells, settings.tells_status) = (0, false));
    let ann = world.connect("ann");
    world.send_wait(ann, "bob", 1, "1");
    assert!(told(&mut world).0.is_empty());
    world.tell_others(tell::ALL);
    world.send_wait(ann, "bob", 1, "2");
    let (dispatches, mut words) = told(&mut world);
    words.sort_unstable();
    assert_eq!(words, ["notify 2", "offline 2 bob"]);
    // Events queued for a removed plugin are deleted once they have no subscriber.
    world.tell_others(0);
    take(&mut world, &dispatches);
    world.send_wait(ann, "bob", 1, "3");
    world.advance(1_000);
    assert!(told(&mut world).0.is_empty() && world.store.notices.is_empty());
}
