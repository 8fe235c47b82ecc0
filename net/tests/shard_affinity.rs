//! Shard affinity: connections move to the shard selected by their first bytes, without losing
//! data.

use std::{
    io::Write,
    net::Shutdown,
    sync::{Arc, Mutex, mpsc},
    task::Poll,
    time::Duration,
};

use jindou_core::{
    effect::{Event, Inbox, Outbox},
    model::id::ShardId,
};
use jindou_net::{Admission, DriverKind, ShardAffinity};

use crate::common::{
    Node, NodeBuilder, TIMEOUT, check_echo, connect, drivers, echo, is_closed, read, wait_until,
};

const SHARD_COUNT: u16 = 3;

/// The most recently peeked bytes.
type Seen = Arc<Mutex<Vec<u8>>>;

/// The digit after the first `>` selects the shard.
fn plan(driver: DriverKind, admission: Admission, peek_timeout: Duration) -> (NodeBuilder, Seen) {
    let seen = Seen::default();
    let last = seen.clone();
    let affinity = ShardAffinity::new(SHARD_COUNT, peek_timeout, move |bytes| {
        *last.lock().unwrap() = bytes.to_vec();
        let pair = bytes.windows(2).find(|pair| pair[0] == b'>');
        pair.map_or(Poll::Pending, |pair| Poll::Ready(Some(ShardId((pair[1] - b'0').into()))))
    });
    (
        NodeBuilder {
            admission,
            affinity: Some(affinity),
            ..NodeBuilder::new(driver, SHARD_COUNT)
        },
        seen,
    )
}

fn start(driver: DriverKind, admission: Admission, peek_timeout: Duration) -> (Node, Seen) {
    let (plan, seen) = plan(driver, admission, peek_timeout);
    (plan.start(|_| echo), seen)
}

fn open_counts(node: &Node) -> Vec<u64> {
    node.shards.as_ref().unwrap().counters().iter().map(|counters| counters.open.get()).collect()
}

#[test]
fn connection_moves_to_selected_shard() {
    for driver in drivers() {
        let (node, _) = start(driver, Admission::new(0, 0), TIMEOUT);
        let mut streams = Vec::new();
        for first in [[b">0 first"; 5].as_slice(), &[b">2 first"; 25]].concat() {
            let mut stream = node.connect();
            check_echo(&mut stream, first);
            check_echo(&mut stream, b"x");
            streams.push(stream);
        }
        assert_eq!(open_counts(&node), [5, 0, 25], "{driver:?}");
        assert_eq!(node.sum(|counters| counters.accepted.get()), 30, "{driver:?}");
    }
}

#[test]
fn first_bytes_may_be_fragmented() {
    for driver in drivers() {
        let (node, seen) = start(driver, Admission::new(0, 0), TIMEOUT);
        let mut streams = Vec::new();
        for number in 0..10 {
            let (mut stream, header) = (node.connect(), format!("header {number} "));
            stream.write_all(header.as_bytes()).unwrap();
            wait_until(|| *seen.lock().unwrap() == header.as_bytes(), || format!("{driver:?}"));
            stream.write_all(b">1").unwrap();
            assert_eq!(read(&mut stream, 11), format!("{header}>1").as_bytes(), "{driver:?}");
            // The low-water mark has been reset.
            check_echo(&mut stream, b"x");
            streams.push(stream);
        }
        assert_eq!(open_counts(&node), [0, 10, 0], "{driver:?}");
    }
}

#[test]
fn undecided_connection_stays_on_accepting_shard() {
    for driver in drivers() {
        let (node, _) = start(driver, Admission::new(0, 0), Duration::from_millis(20));
        let mut silent = node.connect();
        node.wait_for(1, |counters| counters.open.get());
        check_echo(&mut silent, b">1");
        for first in [&b"names nobody"[..], b">9", &[b'x'; 10_000]] {
            let mut stream = node.connect();
            check_echo(&mut stream, first);
            check_echo(&mut stream, b"x");
        }
    }
}

#[test]
fn early_close_is_served_and_releases_permit() {
    for driver in drivers() {
        let admission = Admission::new(1, 0);
        let (node, _) = start(driver, admission.clone(), 2 * TIMEOUT);
        for first in [&b""[..], b"half", b">0", b">1", b">2"] {
            let mut stream = node.connect();
            stream.write_all(first).unwrap();
            wait_until(|| admission.count() == 1, || format!("{driver:?}: no permit was acquired"));
            assert!(is_closed(&mut node.connect()), "{driver:?}: the limit must apply from accept");
            stream.shutdown(Shutdown::Write).unwrap();
            assert_eq!(read(&mut stream, first.len()), first, "{driver:?}");
            assert!(is_closed(&mut stream), "{driver:?}");
            wait_until(
                || admission.count() == 0,
                || format!("{driver:?}: the permit was not released"),
            );
        }
    }
}

#[test]
fn handoff_during_drain_closes_connection() {
    for driver in drivers() {
        let (plan, seen) = plan(driver, Admission::new(0, 0), 2 * TIMEOUT);
        let (drains, drained) = mpsc::channel();
        let mut node = plan.start(|_| {
            move |now, inbox: &mut Inbox, outbox: &mut Outbox| {
                if inbox.events.iter().any(|event| matches!(event, Event::Drain)) {
                    drains.send(()).unwrap();
                }
                echo(now, inbox, outbox)
            }
        });
        // An in-flight request keeps the drain from completing.
        let mut busy = connect(node.http);
        let head =
            "POST / HTTP/1.1\r\nhost: t\r\ncontent-length: 1\r\nexpect: 100-continue\r\n\r\n";
        busy.write_all(head.as_bytes()).unwrap();
        assert_eq!(read(&mut busy, 12), b"HTTP/1.1 100");
        let mut streams = ["a", "b", "c"].map(|first| {
            let mut stream = node.connect();
            stream.write_all(first.as_bytes()).unwrap();
            wait_until(|| *seen.lock().unwrap() == first.as_bytes(), || format!("{driver:?}"));
            stream
        });
        let shards = node.shards.take().unwrap();
        shards.stop().drain();
        (0..SHARD_COUNT).for_each(|_| drained.recv_timeout(TIMEOUT).unwrap());
        for (shard, stream) in streams.iter_mut().enumerate() {
            write!(stream, ">{shard}").unwrap();
            assert!(is_closed(stream), "{driver:?}, shard {shard}");
        }
        drop(busy);
        shards.wait().unwrap();
    }
}
