//! Client connections on real sockets, on both drivers.

mod backpressure;

use std::{
    collections::BTreeMap,
    io::{Read, Write},
    net::{Shutdown, TcpStream},
    sync::{Arc, Mutex, mpsc},
    time::{Duration, Instant},
};

use jindou_core::effect::{Effect, Event, Inbox, Now, Outbox, StepOutcome};
use jindou_net::Admission;

use crate::common::{
    IDLE, Node, NodeBuilder, TIMEOUT, check_echo, drivers, echo, is_closed, read, wait_until, write,
};

fn echo_nodes(shard_count: u16) -> Vec<Node> {
    drivers()
        .into_iter()
        .map(|driver| NodeBuilder::new(driver, shard_count).start(|_| echo))
        .collect()
}

#[test]
fn thousand_connections_echo_independently() {
    for node in echo_nodes(2) {
        let mut streams: Vec<TcpStream> = (0..1000).map(|_| node.connect()).collect();
        for round in 0..5_usize {
            let message = |index: usize| format!("{round}:{index};").repeat(1 + index % 50);
            for (index, stream) in streams.iter_mut().enumerate() {
                stream.write_all(message(index).as_bytes()).unwrap();
            }
            for (index, stream) in streams.iter_mut().enumerate() {
                let expected = message(index);
                assert_eq!(read(stream, expected.len()), expected.as_bytes());
            }
        }
        node.wait_for(1000, |counters| counters.open.get());
        drop(streams);
        node.wait_for(0, |counters| counters.open.get());
        assert_eq!(node.sum(|counters| counters.accepted.get()), 1000);
        let bytes_in = node.sum(|counters| counters.bytes_in.get());
        assert_eq!(bytes_in, node.sum(|counters| counters.bytes_out.get()));
        let shards = node.shards.as_ref().unwrap();
        for counters in shards.counters() {
            assert!(counters.accepted.get() > 0, "a shard got no connection");
        }
    }
}

/// The output stays below the size limit, so only the timeout applies.
#[test]
fn stalled_reader_times_out() {
    for driver in drivers() {
        let mut plan = NodeBuilder::new(driver, 1);
        plan.net.stall_ms = 300;
        plan.net.output_size_max = 1 << 30;
        let node = plan.start(|_| echo);
        let mut slow = node.connect();
        // The server may disconnect before the write completes.
        let _ = slow.write_all(&vec![7; 32 << 20]);
        check_echo(&mut node.connect(), b"quick");
        node.wait_for(0, |counters| counters.open.get());
    }
}

#[test]
fn large_messages_echo_intact() {
    for node in echo_nodes(1) {
        let mut stream = node.connect();
        let bytes: Vec<u8> = (0..3_000_000_u32).map(|n| n.to_le_bytes()[n as usize % 4]).collect();
        let mut writer = stream.try_clone().unwrap();
        let expected = bytes.clone();
        let thread = std::thread::spawn(move || writer.write_all(&bytes).unwrap());
        assert!(read(&mut stream, expected.len()) == expected);
        thread.join().unwrap();
    }
}

/// The read after a full one finds nothing, and must not wait for more.
#[test]
fn exactly_full_reads_block_nothing() {
    for node in echo_nodes(1) {
        let mut streams: Vec<TcpStream> = (0..600).map(|_| node.connect()).collect();
        for size in [16 << 10, 32 << 10, 1] {
            let bytes = vec![b'f'; size];
            streams.iter_mut().for_each(|stream| stream.write_all(&bytes).unwrap());
            streams.iter_mut().for_each(|stream| assert!(read(stream, size) == bytes));
        }
    }
}

/// G18: backpressure from a full inbox starves no connection.
#[test]
fn flooding_clients_share_full_inbox_fairly() {
    const READ_COUNT: usize = 8;
    for driver in drivers() {
        let mut plan = NodeBuilder::new(driver, 1);
        plan.net.inbox_size_max = 1;
        let (reads, order) = mpsc::channel();
        let held = Arc::new(Mutex::new(()));
        let hold = Arc::clone(&held);
        let node = plan.start(move |_| {
            move |_: Now, inbox: &mut Inbox, _: &mut Outbox| {
                drop(hold.lock());
                for event in inbox.events.drain(..) {
                    if let Event::Bytes { conn, range, .. } = event {
                        reads.send((conn, range.len())).unwrap();
                    }
                }
                IDLE
            }
        });
        let mut streams = [(); 3].map(|()| node.connect());
        node.wait_for(3, |counters| counters.open.get());
        // Block the shard until all clients have sent.
        let guard = held.lock().unwrap();
        let bytes = vec![b'f'; READ_COUNT * (16 << 10)];
        streams.iter_mut().for_each(|stream| stream.write_all(&bytes).unwrap());
        drop(guard);
        let mut sizes = BTreeMap::new();
        while sizes.values().all(|size| *size < bytes.len()) {
            let (conn, size) = order.recv_timeout(TIMEOUT).unwrap();
            *sizes.entry(conn).or_insert(0) += size;
        }
        let served = sizes.values().filter(|size| **size >= bytes.len() / 2);
        assert_eq!(served.count(), 3, "{driver:?}: {sizes:?}");
        drop((streams, node));
    }
}

/// A read stops at an urgent byte, which is not part of the stream. Some clients send one as a
/// liveness probe.
#[test]
fn data_after_urgent_byte_is_read() {
    for node in echo_nodes(1) {
        let mut stream = node.connect();
        let socket = socket2::Socket::from(stream.try_clone().unwrap());
        socket.send_out_of_band(b"!").unwrap();
        check_echo(&mut stream, b"a");
        for _ in 0..20 {
            stream.write_all(b"b").unwrap();
            socket.send_out_of_band(b"!").unwrap();
            stream.write_all(b"c").unwrap();
            assert_eq!(read(&mut stream, 2), b"bc");
        }
    }
}

#[test]
fn burst_of_data_and_fin_loses_nothing() {
    for node in echo_nodes(1) {
        let mut streams: Vec<TcpStream> = (0..200).map(|_| node.connect()).collect();
        for stream in &mut streams {
            stream.write_all(b"g").unwrap();
            stream.shutdown(Shutdown::Write).unwrap();
        }
        for stream in &mut streams {
            assert_eq!(read(stream, 1), b"g");
            assert!(is_closed(stream));
        }
    }
}

#[test]
fn single_byte_writes_are_echoed() {
    for node in echo_nodes(1) {
        let mut stream = node.connect();
        for byte in 0..=255_u8 {
            check_echo(&mut stream, &[byte]);
        }
        for byte in 0..=255_u8 {
            stream.write_all(&[byte]).unwrap();
        }
        assert_eq!(read(&mut stream, 256), (0..=255).collect::<Vec<u8>>());
    }
}

#[test]
fn slow_consumer_is_isolated() {
    for driver in drivers() {
        let mut plan = NodeBuilder::new(driver, 1);
        plan.net.output_size_max = 1 << 20;
        let node = plan.start(|_| echo);
        let mut slow = node.connect();
        let mut other = node.connect();
        slow.set_write_timeout(Some(Duration::from_millis(200))).unwrap();
        let chunk = vec![7; 64 << 10];
        let begin = Instant::now();
        // Write until the server disconnects.
        loop {
            assert!(begin.elapsed() < TIMEOUT, "the slow reader was not disconnected");
            check_echo(&mut other, b"still here");
            match slow.write(&chunk) {
                Ok(_) => {}
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {}
                Err(_) => break,
            }
        }
        check_echo(&mut other, b"and after");
        node.wait_for(1, |counters| counters.closed_slow.get());
        node.wait_for(1, |counters| counters.open.get());
        node.wait_for(0, |counters| counters.output_size.get());
    }
}

#[test]
fn half_closed_socket_receives_responses_and_fin() {
    for node in echo_nodes(1) {
        for size in [1, 1000, 300_000] {
            let mut stream = node.connect();
            let bytes = vec![b'h'; size];
            let mut reader = stream.try_clone().unwrap();
            let thread = std::thread::spawn(move || {
                let mut got = Vec::new();
                reader.read_to_end(&mut got).unwrap();
                got
            });
            stream.write_all(&bytes).unwrap();
            stream.shutdown(Shutdown::Write).unwrap();
            assert_eq!(thread.join().unwrap().len(), size);
        }
        node.wait_for(0, |counters| counters.open.get());
    }
}

/// Responds to `n` bytes with `n` KiB, then closes.
fn respond_and_close(_: Now, inbox: &mut Inbox, outbox: &mut Outbox) -> StepOutcome {
    for event in inbox.events.drain(..) {
        if let Event::Bytes { conn, range, .. } = event {
            for _ in range {
                write(outbox, conn, &[b'a'; 1024]);
            }
            outbox.effects.push(Effect::Close { conn });
            write(outbox, conn, b"too late");
        }
    }
    IDLE
}

#[test]
fn close_flushes_queued_output() {
    for driver in drivers() {
        let node = NodeBuilder::new(driver, 1).start(|_| respond_and_close);
        for count in [1, 100, 3000] {
            let mut stream = node.connect();
            stream.write_all(&vec![b'q'; count]).unwrap();
            let mut got = Vec::new();
            // Slow enough that most of it is still in the server when the close comes.
            std::thread::sleep(Duration::from_millis(20));
            stream.read_to_end(&mut got).unwrap();
            assert_eq!(got.len(), 1024 * count);
            assert!(got.iter().all(|&byte| byte == b'a'));
            assert!(is_closed(&mut stream));
        }
        node.wait_for(0, |counters| counters.open.get());
        assert_eq!(node.sum(|counters| counters.closed_late.get()), 0);
    }
}

#[test]
fn graceful_close_times_out() {
    for driver in drivers() {
        let mut plan = NodeBuilder::new(driver, 1);
        plan.net.close_ms = 100;
        let node = plan.start(|_| respond_and_close);
        // One client reads its response but stays open; the other never reads.
        let mut lingering = node.connect();
        lingering.write_all(b"q").unwrap();
        let mut got = Vec::new();
        lingering.read_to_end(&mut got).unwrap();
        let mut stalled = node.connect();
        stalled.write_all(&[b'q'; 3500]).unwrap();
        node.wait_for(2, |counters| counters.closed_late.get());
        node.wait_for(0, |counters| counters.open.get());
        node.wait_for(0, |counters| counters.output_size.get());
    }
}

#[test]
fn input_after_close_is_discarded() {
    for driver in drivers() {
        let node = NodeBuilder::new(driver, 1).start(|_| {
            let mut is_closed = false;
            move |_: Now, inbox: &mut Inbox, outbox: &mut Outbox| {
                for event in inbox.events.drain(..) {
                    match event {
                        Event::Bytes { conn, .. } => {
                            assert!(!is_closed, "bytes after the close");
                            is_closed = true;
                            outbox.effects.push(Effect::Close { conn });
                        }
                        Event::Closed { .. } => panic!("Closed event after a local close"),
                        _ => {}
                    }
                }
                IDLE
            }
        });
        let mut stream = node.connect();
        stream.write_all(b"first").unwrap();
        assert!(is_closed(&mut stream));
        for _ in 0..100 {
            if stream.write_all(b"more").is_err() {
                break;
            }
        }
        drop(stream);
        node.wait_for(0, |counters| counters.open.get());
    }
}

#[test]
fn connection_limit_rejects_then_recovers() {
    for driver in drivers() {
        let mut plan = NodeBuilder::new(driver, 2);
        plan.admission = Admission::new(0, 3);
        let node = plan.start(|_| echo);
        let mut held: Vec<TcpStream> = (0..3).map(|_| node.connect()).collect();
        for stream in &mut held {
            check_echo(stream, b"in");
        }
        assert!(is_closed(&mut node.connect()));
        node.wait_for(1, |counters| counters.rejected.get());
        drop(held.pop());
        node.wait_for(2, |counters| counters.open.get());
        wait_until(
            || {
                let mut stream = node.connect();
                stream.write_all(b"x").is_ok() && stream.read_exact(&mut [0]).is_ok()
            },
            || "the permit was not released".to_owned(),
        );
        check_echo(&mut held[0], b"still in");
    }
}

#[test]
fn reused_slab_entry_gets_new_id() {
    for driver in drivers() {
        let node = NodeBuilder::new(driver, 1).start(|_| {
            |_: Now, inbox: &mut Inbox, outbox: &mut Outbox| {
                for event in inbox.events.drain(..) {
                    if let Event::Opened { conn, .. } = event {
                        write(outbox, conn, &conn.0.to_be_bytes());
                    }
                }
                IDLE
            }
        });
        let mut seen = std::collections::BTreeSet::new();
        for _ in 0..50 {
            let mut stream = node.connect();
            let id = u64::from_be_bytes(read(&mut stream, 8).try_into().unwrap());
            assert!(id > 0 && seen.insert(id), "duplicate ID {id}");
            drop(stream);
            node.wait_for(0, |counters| counters.open.get());
        }
    }
}
