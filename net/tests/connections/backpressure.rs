//! Flow control on client connections: paused reads, the read quota and the output budget.

use std::{
    io::Write,
    net::TcpStream,
    sync::{Arc, Mutex, mpsc},
    time::Duration,
};

use jindou_core::effect::{Event, Inbox, Now, Outbox, StepOutcome};
use jindou_net::{DriverKind, Machine as _};

use crate::common::{
    IDLE, Node, NodeBuilder, TIMEOUT, check_echo, drivers, echo, pausing, read, write,
};

/// A node, a paused connection with unread input, and a connection that controls it.
fn paused(driver: DriverKind) -> (Node, TcpStream, TcpStream) {
    let node = NodeBuilder::new(driver, 1).start(|_| pausing());
    let (mut paused, mut control) = (node.connect(), node.connect());
    check_echo(&mut paused, b"pause");
    paused.write_all(b"unread").unwrap();
    (0..3).for_each(|_| check_echo(&mut control, b"."));
    assert_eq!(node.sum(|counters| counters.bytes_in.get()), 8, "{driver:?}");
    (node, paused, control)
}

#[test]
fn paused_connection_is_read_only_after_resume() {
    for driver in drivers() {
        let (node, mut paused, mut control) = paused(driver);
        check_echo(&mut control, b"resume");
        assert_eq!(read(&mut paused, 6), b"unread");
        assert!(node.sum(|counters| counters.turn_durations.count()) > 0);
    }
}

#[test]
fn input_reports_how_long_it_was_left_unread() {
    for driver in drivers() {
        let (sender, waits) = mpsc::channel();
        let node = NodeBuilder::new(driver, 1).start(move |_| {
            let mut machine = pausing();
            move |now: Now, inbox: &mut Inbox, outbox: &mut Outbox| {
                for event in &inbox.events {
                    if let Event::Bytes { range, unread_us, .. } = event {
                        sender.send((inbox.bytes[range.clone()].to_vec(), *unread_us)).unwrap();
                    }
                }
                machine.step(now, inbox, outbox)
            }
        });
        let (mut paused, mut control) = (node.connect(), node.connect());
        check_echo(&mut paused, b"pause");
        paused.write_all(b"unread").unwrap();
        (0..3).for_each(|_| check_echo(&mut control, b"."));
        check_echo(&mut control, b"resume");
        read(&mut paused, 6);
        let delayed = waits.try_iter().filter(|(_, unread_us)| *unread_us > 0);
        assert_eq!(Vec::from_iter(delayed.map(|(bytes, _)| bytes)), [b"unread"], "{driver:?}");
    }
}

#[test]
fn paused_connection_is_released_when_closed_killed_or_drained() {
    for driver in drivers() {
        for command in ["close", "overflow", "drain"] {
            let (node, paused, mut control) = paused(driver);
            check_echo(&mut control, command.as_bytes());
            drop((paused, control));
            node.wait_for(u64::from(command == "drain"), |counters| counters.open.get());
            let counters = Arc::clone(&node.shards.as_ref().unwrap().counters()[0]);
            drop(node);
            assert_eq!((counters.open.get(), counters.closed_late.get()), (0, 0), "{command}");
        }
    }
}

#[test]
fn many_readable_sockets_are_spread_over_turns() {
    for driver in drivers() {
        let largest = Arc::new(Mutex::new(0));
        let shared = Arc::clone(&largest);
        let node = NodeBuilder::new(driver, 1).start(move |_| {
            move |now: Now, inbox: &mut Inbox, outbox: &mut Outbox| {
                let mut largest = shared.lock().unwrap();
                *largest = inbox.bytes.len().max(*largest);
                echo(now, inbox, outbox)
            }
        });
        let mut streams: Vec<_> = (0..800).map(|_| node.connect()).collect();
        node.wait_for(800, |counters| counters.open.get());
        // Blocks the shard until every socket is readable.
        let guard = largest.lock().unwrap();
        streams.iter_mut().for_each(|stream| stream.write_all(b"x").unwrap());
        drop(guard);
        streams.iter_mut().for_each(|stream| assert_eq!(read(stream, 1), b"x"));
        let largest = *largest.lock().unwrap();
        assert!(largest <= 384, "{driver:?}: {largest} reads in one turn");
    }
}

/// The first recipients never read, and fill over half of the budget. The message fits in a default kernel send buffer,
/// so this also depends on the limit for unsent bytes.
#[test]
fn g18_stalled_readers_delay_nobody_and_are_closed_first() {
    const SIZE: usize = 1 << 20;
    for driver in drivers() {
        let mut plan = NodeBuilder::new(driver, 1);
        plan.net.output_total_size_max = 8 * SIZE;
        let (sender, closed) = mpsc::channel();
        let node = plan.start(move |_| {
            let mut recipients = Vec::new();
            move |now: Now, inbox: &mut Inbox, outbox: &mut Outbox| {
                for event in inbox.events.drain(..) {
                    match event {
                        Event::Opened { conn, .. } => recipients.insert(0, conn),
                        Event::Closed { conn } => sender.send(conn).unwrap(),
                        _ => {}
                    }
                }
                if let Some(conn) = recipients.pop_if(|_| !inbox.is_output_congested) {
                    write(outbox, conn, &vec![7; SIZE]);
                }
                StepOutcome { wake_at_ms: Some(now.mono_ms + 2), ..IDLE }
            }
        });
        // The listener has its socket options once the driver runs.
        read(&mut node.connect(), SIZE);
        closed.recv_timeout(TIMEOUT).unwrap();
        let mut stalled = Vec::from([(); 7].map(|()| node.connect()));
        node.wait_for(7 * SIZE as u64, |counters| counters.output_size.get());
        let mut healthy = node.connect();
        read(&mut healthy, SIZE);
        assert_eq!(node.sum(|counters| counters.closed_slow.get()), 0);

        stalled.push(node.connect());
        node.wait_for(8 * SIZE as u64, |counters| counters.output_size.get());
        let mut healthy = node.connect();
        closed.recv_timeout(TIMEOUT).unwrap();
        read(&mut healthy, SIZE);
        node.wait_for(2, |counters| counters.closed_slow.get());
        read(&mut stalled[2], SIZE);
    }
}

/// Tasks that every turn wakes, like queued readers, can keep the run queue from ever being empty.
#[test]
fn timers_fire_while_every_turn_wakes_many_tasks() {
    for driver in drivers() {
        let (sender, fired) = mpsc::channel();
        let _node = NodeBuilder::new(driver, 1).start(move |handle| {
            for _ in 0..128 {
                let handle = handle.clone();
                drop(monoio::spawn(async move {
                    loop {
                        handle.yield_turn().await;
                        monoio::spawn(async {}).await;
                    }
                }));
            }
            drop(monoio::spawn(async move {
                monoio::time::sleep(Duration::from_millis(50)).await;
                sender.send(()).unwrap();
            }));
            echo
        });
        fired.recv_timeout(TIMEOUT).unwrap();
    }
}
