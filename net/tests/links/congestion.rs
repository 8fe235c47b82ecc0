//! Saturated links: traffic classes and large frames.

use std::io::Write;

use bytes::Bytes;
use jindou_core::{
    effect::RemoteTarget,
    model::id::{NodeId, ShardId},
};
use jindou_net::{Links, link::frame::Frame};

use super::cluster::{LinkEvent, MockPeer, NodeBuilder, Proxy, hello};
use crate::common::{drivers, wait_until};

const FIRST: RemoteTarget = RemoteTarget::Shard(ShardId(0));

fn send(links: &Links, size: usize) {
    links.send(NodeId(2), FIRST, |out| out.extend_from_slice(&vec![5; size])).unwrap();
}

#[test]
fn raft_and_pings_pass_a_large_backlog_on_a_slow_link() {
    for driver in drivers() {
        let (a, b) =
            (NodeBuilder::new(driver, 1, 1).start(), NodeBuilder::new(driver, 2, 1).start());
        let proxy = Proxy::throttled(b.address, 10_000_000);
        a.dial(2, proxy.address);
        a.wait_for_up(2);
        a.on(0, |links| (0..5).for_each(|_| send(links, 15 << 20)));
        assert!(a.on(0, |links| links.is_congested(NodeId(2), FIRST)));
        a.wait_on(0, |links| links.call(NodeId(2), 0, FIRST, Bytes::from_static(b"x"))).unwrap();
        assert!(!b.events.drain().any(|seen| matches!(seen, LinkEvent::Envelopes { .. })));
        let mut ping_count = 0;
        b.wait_for(|seen| {
            ping_count += usize::from(matches!(seen, LinkEvent::Heartbeat { .. }));
            (ping_count == 5).then_some(())
        });
        assert_eq!(a.on(0, |links| links.status()[0].resets), 0);
        let queued = || a.counters()[0].link_output_size.get();
        assert!(queued() > 0);
        a.on(0, |links| links.set_peer(NodeId(2), None));
        wait_until(|| queued() == 0, || format!("{} bytes leaked", queued()));
    }
}

#[test]
fn progress_of_an_unfragmented_frame_counts_as_a_heartbeat() {
    for driver in drivers() {
        let a = NodeBuilder::new(driver, 1, 1).start();
        let mut peer = MockPeer::handshake(a.address, &hello(2, 5));
        let mut bytes = Vec::new();
        Frame::Envelopes(vec![0; 1 << 20].into()).encode(&mut bytes);
        peer.stream.write_all(&bytes[..1 << 19]).unwrap();
        a.wait_for(|seen| matches!(seen, LinkEvent::Heartbeat { node: 2, .. }).then_some(()));
    }
}

#[test]
fn burst_before_a_close_arrives_complete_and_in_order() {
    for driver in drivers() {
        let a = NodeBuilder::new(driver, 1, 1).start();
        let mut peer = MockPeer::handshake(a.address, &hello(2, 5));
        // Each large frame exhausts a turn, so the small one behind it is deferred.
        let bodies = || (0..8).map(|tag| vec![tag; if tag % 2 == 0 { 600_000 } else { 8 }]);
        let mut bytes = Vec::new();
        bodies().for_each(|body| Frame::Envelopes(body.into()).encode(&mut bytes));
        peer.stream.write_all(&bytes).unwrap();
        drop(peer);
        for expected in bodies() {
            assert!(a.wait_for(|seen| match seen {
                LinkEvent::Envelopes { body, .. } => Some(body == expected),
                _ => None,
            }));
        }
    }
}
