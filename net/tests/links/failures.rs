//! Broken links, stalled peers and invalid input.

use std::{
    io::{Read, Write},
    net::TcpListener,
    time::{Duration, Instant},
};

use bytes::Bytes;
use jindou_core::{
    effect::{PeerState, RemoteTarget},
    model::id::{NodeId, ShardId},
};
use jindou_net::{LinkError, link::frame::Frame};

use super::cluster::{LinkEvent, MockPeer, NodeBuilder, Proxy, hello, numbers, side, sleep_ms};
use crate::common::{connect, drivers, is_closed, wait_until};

const FIRST: RemoteTarget = RemoteTarget::Shard(ShardId(0));

#[test]
fn broken_link_resets_bundle() {
    for driver in drivers() {
        let (a, b) =
            (NodeBuilder::new(driver, 1, 1).start(), NodeBuilder::new(driver, 2, 3).start());
        let proxy = Proxy::new(b.address);
        a.dial(2, proxy.address);
        a.wait_for_up(2);
        let nothing = Bytes::from_static(b"nothing");
        let waiting = a.spawn_on(0, move |links| links.call(NodeId(2), 0, FIRST, nothing));
        assert!(a.on(0, |links| links.status()[0].request_count <= 1));
        proxy.cut(1);
        a.wait_for_peer(2, |state| state == PeerState::Down);
        assert!(matches!(waiting.recv().unwrap(), Err(LinkError::Broken(_))));
        a.wait_for_peer(2, |s| s == PeerState::Up { incarnation: 200, shard_count: 3 });
        let response =
            a.wait_on(0, |links| links.call(NodeId(2), 0, FIRST, Bytes::from_static(b"x")));
        assert_eq!(response.unwrap(), "1 0 0 x");
        assert_eq!(a.on(0, |links| links.status()[0].resets), 1);
        assert_eq!(a.counters()[0].links_open.get(), 3);
    }
}

#[test]
fn unreachable_node_is_declared_dead_and_can_return() {
    for driver in drivers() {
        let (a, b) =
            (NodeBuilder::new(driver, 1, 2).start(), NodeBuilder::new(driver, 2, 1).start());
        let proxy = Proxy::new(b.address);
        a.dial(2, proxy.address);
        b.dial(1, a.address);
        a.wait_for_up(2);
        b.wait_for_up(1);
        proxy.set_open(false);
        proxy.cut(usize::MAX);
        let begin = Instant::now();
        a.wait_for_peer(2, |state| state == PeerState::Down);
        a.wait_for_peer(2, |state| state == PeerState::Dead);
        assert!(begin.elapsed() >= Duration::from_millis(1_400));
        // Node 2's outgoing links never failed, but are closed when it is declared dead.
        b.wait_for_peer(1, |state| state == PeerState::Down);
        b.wait_for_up(1);
        assert!(!a.on(0, |links| links.is_up(NodeId(2))));
        proxy.set_open(true);
        a.wait_for_up(2);
    }
}

#[test]
fn restarted_node_has_new_incarnation() {
    for driver in drivers() {
        let (a, b) =
            (NodeBuilder::new(driver, 1, 1).start(), NodeBuilder::new(driver, 2, 2).start());
        a.dial(2, b.address);
        b.dial(1, a.address);
        a.wait_for_up(2);
        b.wait_for_up(1);
        let address = b.address;
        drop(b);
        a.wait_for_peer(2, |state| state == PeerState::Down);
        let mut plan = NodeBuilder::new(driver, 2, 3);
        plan.settings.incarnation = 201;
        let b = plan.start_at(address);
        b.dial(1, a.address);
        a.wait_for_peer(2, |s| s == PeerState::Up { incarnation: 201, shard_count: 3 });
        b.wait_for_up(1);
        let response = a.wait_on(0, |links| {
            links.call(NodeId(2), 0, RemoteTarget::Shard(ShardId(2)), Bytes::from_static(b"x"))
        });
        assert_eq!(response.unwrap(), "1 2 0 x");
    }
}

#[test]
fn unresponsive_peer_is_down() {
    for driver in drivers() {
        let a = NodeBuilder::new(driver, 1, 1).start();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        a.dial(2, listener.local_addr().unwrap());
        let begin = Instant::now();
        let peer = MockPeer::accept(&listener, side(2, 5));
        a.wait_for_peer(2, |s| s == PeerState::Up { incarnation: 5, shard_count: 1 });
        a.wait_for_peer(2, |state| state == PeerState::Down);
        assert!(begin.elapsed() >= Duration::from_millis(590), "{:?}", begin.elapsed());
        drop(peer);
    }
}

#[test]
fn stalled_shard_does_not_time_out_peers() {
    for driver in drivers() {
        let (a, b) =
            (NodeBuilder::new(driver, 1, 1).start(), NodeBuilder::new(driver, 2, 1).start());
        a.dial(2, b.address);
        b.dial(1, a.address);
        a.wait_for_up(2);
        b.wait_for_up(1);
        b.post(0, |_| sleep_ms(1_200));
        a.wait_for_peer(2, |state| state == PeerState::Down);
        a.wait_for_up(2);
        // The pongs were waiting in its socket buffers.
        let status = b.on(0, |links| links.status());
        assert_eq!(status[0].resets, 0, "{:?}", status[0].last_error);
    }
}

#[test]
fn idle_incoming_link_is_closed() {
    for driver in drivers() {
        let mut plan = NodeBuilder::new(driver, 1, 1);
        plan.settings.silence_ms = 500;
        let a = plan.start();
        let mut peer = MockPeer::handshake(a.address, &hello(2, 5));
        for time in 0..8 {
            peer.send_frame(&Frame::Ping { time_ms: time, disk: 0, run: [0; 2] });
            assert_eq!(peer.recv_frame(), Some(Frame::Pong(time)));
            sleep_ms(100);
        }
        let begin = Instant::now();
        assert_eq!(peer.recv_frame(), None);
        assert!(begin.elapsed() >= Duration::from_millis(300));
        wait_until(|| a.counters()[0].links_accepted.get() == 0, || "still there".to_owned());
    }
}

#[test]
fn slow_peer_resets_only_its_bundle() {
    for driver in drivers() {
        let mut plan = NodeBuilder::new(driver, 1, 1);
        plan.settings.timeout_ms = 60_000;
        plan.settings.output_size_max = 8 << 20;
        let a = plan.start();
        let b = NodeBuilder::new(driver, 3, 1).start();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        a.dial(2, listener.local_addr().unwrap());
        a.dial(3, b.address);
        let mut peer = MockPeer::accept(&listener, side(2, 5));
        a.wait_for_up(3);
        wait_until(|| a.on(0, |links| links.is_up(NodeId(2))), || "never up".to_owned());
        let mut sent = 0;
        while a.on(0, |links| {
            let fill = |out: &mut Vec<u8>| out.resize(out.len() + (1 << 20), 5);
            links.send(NodeId(2), FIRST, fill).is_ok()
        }) {
            sent += 1;
            assert!(sent < 100, "output limit not enforced");
            assert!(a.on(0, |links| links.status()[0].queue_size) <= 9 << 20);
        }
        assert!(sent >= 8);
        a.wait_for_peer(2, |state| state == PeerState::Down);
        assert!(a.on(0, |links| links.is_up(NodeId(3))));
        let response =
            a.wait_on(0, |links| links.call(NodeId(3), 0, FIRST, Bytes::from_static(b"x")));
        assert_eq!(response.unwrap(), "1 0 0 x");
        // Data sent earlier arrives as complete frames, followed by EOF.
        while peer.recv_frame().is_some() {}
    }
}

/// Pings queue behind a large frame on a slow network, so send progress counts as liveness.
#[test]
fn slow_large_frame_does_not_time_out() {
    for driver in drivers() {
        let a = NodeBuilder::new(driver, 1, 1).start();
        let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None);
        let socket = socket.unwrap();
        // Data in the peer's receive buffer produces no further send progress.
        socket.set_recv_buffer_size(64 << 10).unwrap();
        let any = std::net::SocketAddr::from(([127, 0, 0, 1], 0));
        socket.bind(&any.into()).unwrap();
        socket.listen(1).unwrap();
        let listener = TcpListener::from(socket);
        a.dial(2, listener.local_addr().unwrap());
        let mut peer = MockPeer::accept(&listener, side(2, 5));
        a.wait_for_up(2);
        let size = 12 << 20;
        let fill = move |out: &mut Vec<u8>| out.resize(out.len() + size, 5);
        assert!(a.on(0, move |links| links.send(NodeId(2), FIRST, fill).is_ok()));
        let begin = Instant::now();
        let mut left = size;
        let mut buffer = vec![0; 256 << 10];
        while left > 0 {
            left = left.saturating_sub(match peer.stream.read(&mut buffer) {
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => 0,
                read => read.unwrap(),
            });
            let due = Duration::from_micros(2_000 * ((size - left) as u64 >> 13));
            std::thread::sleep(due.saturating_sub(begin.elapsed()));
        }
        assert!(begin.elapsed() > Duration::from_secs(2));
        assert!(a.on(0, |links| links.is_up(NodeId(2))));
        a.wait_for_peer(2, |state| state == PeerState::Down);
    }
}

#[test]
fn oversized_frame_closes_only_its_link() {
    for driver in drivers() {
        let mut plan = NodeBuilder::new(driver, 1, 1);
        plan.settings.frame_size_max = 1 << 20;
        let a = plan.start();
        let b = NodeBuilder::new(driver, 3, 1).start();
        b.dial(1, a.address);
        b.wait_for_up(1);
        let mut peer = MockPeer::handshake(a.address, &hello(2, 5));
        peer.send_frame(&Frame::Envelopes(Bytes::from(vec![0; 16])));
        let body = a.wait_for(|seen| match seen {
            LinkEvent::Envelopes { body, .. } => Some(body),
            _ => None,
        });
        assert_eq!(numbers(&body), [0, 0]);
        peer.stream.write_all(&((1 << 20) + 1_u32).to_le_bytes()).unwrap();
        assert_eq!(peer.recv_frame(), None);
        // Unexpected frames also close the link.
        for wrong in [Frame::Welcome, Frame::Pong(1), Frame::Hello(Bytes::from_static(b"x"))] {
            let mut peer = MockPeer::handshake(a.address, &hello(2, 5));
            peer.send_frame(&wrong);
            assert_eq!(peer.recv_frame(), None);
        }
        assert_eq!(b.on(0, |links| links.status()[0].resets), 0);
        assert!(b.on(0, |links| links.is_up(NodeId(1))));
    }
}

#[test]
fn invalid_and_idle_sockets_do_not_affect_peers() {
    for driver in drivers() {
        let mut plan = NodeBuilder::new(driver, 1, 2);
        plan.settings.handshake_count_max = 20;
        plan.settings.handshake_ms = 400;
        let a = plan.start();
        let b = NodeBuilder::new(driver, 2, 2).start();
        b.dial(1, a.address);
        b.wait_for_up(1);
        let mut rng = 12_345_u64;
        for size in 0..60 {
            let mut stream = connect(a.address);
            let garbage: Vec<u8> = (0..size * 7)
                .map(|_| {
                    rng = rng.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                    rng.to_le_bytes()[7]
                })
                .collect();
            let _ = stream.write_all(&garbage);
            let _ = stream.write_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n");
            drop(stream);
        }
        // Idle sockets are limited in number, then by the timeout.
        let mut silent: Vec<_> = (0..60).map(|_| connect(a.address)).collect();
        for stream in &mut silent {
            assert!(is_closed(stream));
        }
        assert_eq!(b.on(0, |links| links.status()[0].resets), 0);
        let c = NodeBuilder::new(driver, 3, 1).start();
        c.dial(1, a.address);
        c.wait_for_up(1);
    }
}

/// Envelopes that arrive before the peer is reported up are delivered afterwards.
#[test]
fn new_incarnation_envelopes_follow_up_event() {
    for driver in drivers() {
        let a = NodeBuilder::new(driver, 1, 1).start();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        a.dial(2, listener.local_addr().unwrap());
        let mut sender = MockPeer::handshake(a.address, &hello(2, 5));
        sender.send_frame(&Frame::Envelopes(Bytes::from(vec![0; 8])));
        sender.send_frame(&Frame::Ping { time_ms: 1, disk: 0, run: [0; 2] });
        assert_eq!(sender.recv_frame(), Some(Frame::Pong(1)));
        sender.send_frame(&Frame::Envelopes(Bytes::from(vec![0; 16])));
        let _peer = MockPeer::accept(&listener, side(2, 5));
        let mut events = Vec::new();
        while events.len() < 3 {
            events.push(a.wait_for(|seen| match seen {
                LinkEvent::Peer { state: PeerState::Up { .. }, .. } => Some("up".to_owned()),
                LinkEvent::Envelopes { body, .. } => Some(body.len().to_string()),
                _ => None,
            }));
        }
        assert_eq!(events, ["up", "8", "16"]);
    }
}
