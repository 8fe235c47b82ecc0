//! Traffic between shards that have no link of their own.

use std::{io::Write, net::TcpListener};

use bytes::Bytes;
use jindou_core::{
    effect::{PeerState, RemoteTarget},
    model::id::{NodeId, ShardId},
};
use jindou_net::{DriverKind, LinkError, RejectionCode, link::frame::Frame};

use super::cluster::{LinkEvent, MockPeer, Node, NodeBuilder, hello, numbers, side};
use crate::common::{drivers, wait_until};

/// Starts a node on which nothing times out.
fn start(driver: DriverKind, node: u64, shard_count: u16) -> Node {
    let mut builder = NodeBuilder::new(driver, node, shard_count);
    let settings = &mut builder.settings;
    [settings.timeout_ms, settings.silence_ms, settings.dead_ms, settings.handshake_ms] =
        [600_000; 4];
    builder.start()
}

/// Connects to shard 0 as node 2.
fn connect(node: &Node) -> MockPeer {
    MockPeer::handshake(node.address, &hello(2, 5))
}

/// Makes one shard dial node 2 at the returned listener.
fn dial_from(node: &Node, shard: u16) -> TcpListener {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    node.on(shard, |links| links.set_peer(NodeId(2), Some(address)));
    listener
}

fn envelope(shard: u16, number: u64) -> Frame {
    Frame::RelayEnvelopes { shard, body: number.to_le_bytes().to_vec().into() }
}

fn next_envelopes(node: &Node) -> (u16, u16, Bytes) {
    node.wait_for(|seen| match seen {
        LinkEvent::Envelopes { shard, from, body } => Some((from.shard.0, shard, body)),
        _ => None,
    })
}

#[test]
fn one_link_per_shard_reaches_all_shards() {
    for (driver, own) in drivers().into_iter().flat_map(|driver| [(driver, 2), (driver, 4)]) {
        let (a, b) = (start(driver, 1, own), start(driver, 2, 4));
        a.dial(2, b.address);
        a.wait_for_up(2);
        for (from, to) in (0..own).flat_map(|from| (0..4).map(move |to| (from, to))) {
            assert!(a.send(from, 2, to, 0..3));
            let (source, target, body) = next_envelopes(&b);
            assert_eq!((source, target, numbers(&body)), (from, to, vec![0, 1, 2]));
            let place = RemoteTarget::Shard(ShardId(to));
            let response =
                a.wait_on(from, move |links| links.control(NodeId(2), place, "x".into()));
            assert_eq!(response.unwrap(), "1 x");
            let raft = a.wait_on(from, move |links| links.call(NodeId(2), to, place, "x".into()));
            assert_eq!(matches!(raft, Err(LinkError::Unreachable(_))), to % own != from);
        }
        assert!(!a.send(0, 2, 4, 0..1));
        let accepted = || b.counters().iter().map(|c| c.links_accepted.get()).collect::<Vec<_>>();
        wait_until(|| accepted() == [1; 4], || format!("{:?}", accepted()));
    }
}

#[test]
fn target_holds_envelopes_until_up_and_can_close_the_socket() {
    for driver in drivers() {
        let a = start(driver, 1, 2);
        let listener = dial_from(&a, 1);
        let mut sender = connect(&a);
        sender.send_frame(&envelope(1, 7));
        sender.send_frame(&Frame::RelayControl { id: 1, shard: 1, body: "x".into() });
        assert_eq!(sender.recv_frame(), Some(Frame::ControlResponse { id: 1, body: "2 x".into() }));
        // Relayed frames are no heartbeats either.
        assert!(a.events.drain().all(|seen| matches!(seen, LinkEvent::Heartbeat { shard: 0, .. })));
        let _peer = MockPeer::accept(&listener, side(2, 5));
        a.wait_for(|seen| {
            matches!(seen, LinkEvent::Peer { state: PeerState::Up { .. }, .. }).then_some(())
        });
        assert_eq!(numbers(&next_envelopes(&a).2), [7]);
        a.on(1, |links| links.reset_all("test"));
        assert_eq!(sender.recv_frame(), None);
    }
}

#[test]
fn stalled_target_pauses_the_link_and_loses_nothing() {
    for driver in drivers() {
        let a = start(driver, 1, 2);
        let mut sender = connect(&a);
        let (release, stall) = flume::bounded(0);
        a.post(1, move |_| stall.iter().for_each(|()| ()));
        release.send(()).unwrap();
        let frame_count = || a.counters()[0].link_frames_in.get();
        let before = frame_count();
        let writer = std::thread::spawn(move || {
            let mut bytes = Vec::new();
            for tag in 0..12 {
                Frame::RelayEnvelopes { shard: 1, body: vec![tag; 1 << 20].into() }
                    .encode(&mut bytes);
            }
            sender.stream.write_all(&bytes).unwrap();
        });
        // Eight frames fill the window, and the reader holds the ninth.
        wait_until(|| frame_count() >= before + 9, || format!("{} frames", frame_count()));
        (0..20).for_each(|_| a.on(0, |_| ()));
        assert_eq!(frame_count(), before + 9);
        // Pings cannot be read meanwhile, which must not cause an election.
        a.events.drain().for_each(drop);
        a.wait_for(|seen| matches!(seen, LinkEvent::Heartbeat { shard: 0, .. }).then_some(()));
        drop(release);
        (0..12).for_each(|tag| assert_eq!(next_envelopes(&a).2[0], tag));
        writer.join().unwrap();
    }
}

#[test]
fn stalled_target_keeps_links_closed_until_it_runs() {
    for driver in drivers() {
        let mut builder = NodeBuilder::new(driver, 1, 2);
        let settings = &mut builder.settings;
        [settings.ping_ms, settings.timeout_ms] = [10; 2];
        [settings.silence_ms, settings.handshake_ms] = [600_000; 2];
        let a = builder.start();
        // The kernel may give a socket to either shard, so both are accepted before the stall.
        let mut sender = connect(&a);
        let mut late = MockPeer::dial(a.address, &hello(2, 5));
        assert!(matches!(late.recv_frame(), Some(Frame::Challenge(_))));
        let (release, stall) = flume::bounded(0);
        a.post(1, move |_| stall.iter().for_each(|()| ()));
        release.send(()).unwrap();
        sender.send_frame(&envelope(1, 7));
        assert_eq!(sender.recv_frame(), None);
        late.send_frame(&Frame::Proof(Bytes::new()));
        let Some(Frame::Rejection(rejection)) = late.recv_frame() else { panic!("no rejection") };
        assert_eq!(rejection.code, RejectionCode::Later);
        drop(release);
        assert_eq!(numbers(&next_envelopes(&a).2), [7]);
        // The window is released after the callback.
        a.on(1, |_| ());
        connect(&a);
    }
}

#[test]
fn fenced_envelope_reaches_every_partner() {
    for driver in drivers() {
        let (a, b) = (start(driver, 1, 2), start(driver, 2, 4));
        a.dial(2, b.address);
        a.wait_for_up(2);
        a.on(1, |links| links.send_fenced(NodeId(2), |out| out.push(7))).unwrap();
        let mut targets = [next_envelopes(&b).1, next_envelopes(&b).1];
        targets.sort_unstable();
        assert_eq!(targets, [1, 3]);
    }
}

#[test]
fn invalid_target_closes_the_link() {
    for driver in drivers() {
        let a = start(driver, 1, 2);
        for shard in [0, 2] {
            let mut sender = connect(&a);
            sender.send_frame(&envelope(shard, 0));
            assert_eq!(sender.recv_frame(), None);
        }
    }
}
