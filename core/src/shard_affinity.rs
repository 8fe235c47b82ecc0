//! Shard affinity: a TCP connection moves to the shard that hosts its user's Raft group. That shard
//! is the presence owner while this node leads the group (decision 0005).

use std::task::Poll;

use crate::{
    model::id::{RaftGroupId, ShardId},
    protocol::{
        frame::Frame,
        inbound::{Inbound, Incoming, Transport},
        jsonrpc::{RpcCall, RpcRequest},
    },
};

/// Maps users to the shards of a node.
#[derive(Clone, Copy, Debug)]
pub struct HomeShards {
    raft_group_count: u16,
    shard_count: u16,
}

impl HomeShards {
    /// Returns `None`, which disables affinity, if there is one shard or a shard would exceed its
    /// fair share by over 25%.
    pub fn new(raft_group_count: u16, shard_count: u16) -> Option<Self> {
        let (raft_groups, shards) = (u64::from(raft_group_count), u64::from(shard_count));
        let is_even = shards > 1 && 4 * raft_groups.div_ceil(shards) * shards <= 5 * raft_groups;
        is_even.then_some(Self { raft_group_count, shard_count })
    }

    /// Picks the shard from a connection's first bytes. Pending if the first packet is incomplete,
    /// and `None` if it is not a CONNECT.
    pub fn home_shard(self, first_bytes: &mut [u8]) -> Poll<Option<ShardId>> {
        let mut inbound = Inbound::new(Transport::Tcp, true);
        let mut feed = inbound.feed(first_bytes);
        Poll::Ready(loop {
            match feed.next(&mut Vec::new()) {
                Ok(None) => return Poll::Pending,
                Ok(Some(Incoming::Forwarded(_))) => {}
                Ok(Some(Incoming::Frame(Frame::Connect(connect)))) => {
                    break Some(self.shard_of(connect.uid));
                }
                Ok(Some(Incoming::Rpc(Ok(RpcRequest {
                    call: RpcCall::Connect(connect), ..
                })))) => {
                    break Some(self.shard_of(&connect.uid));
                }
                Ok(Some(_)) | Err(_) => break None,
            }
        })
    }

    fn shard_of(self, uid: &str) -> ShardId {
        ShardId::of(RaftGroupId::of(uid, self.raft_group_count), self.shard_count)
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use proptest::prelude::*;

    use super::*;
    use crate::protocol::frame::{Connect, VERSION_LATEST, encode};

    const PROXY: &[u8] = b"PROXY TCP4 192.0.2.1 192.0.2.2 1000 5100\r\n";

    fn home_shard(bytes: &[u8]) -> Poll<Option<ShardId>> {
        HomeShards::new(16, 4).unwrap().home_shard(&mut bytes.to_vec())
    }

    fn encoded(frame: &Frame<'_>) -> Vec<u8> {
        let mut bytes = Vec::new();
        encode(frame, VERSION_LATEST, &mut bytes).unwrap();
        bytes
    }

    #[test]
    fn affinity_requires_balanced_shards() {
        let moves = |(raft_group_count, shard_count)| {
            HomeShards::new(raft_group_count, shard_count).is_some()
        };
        assert_eq!([(16, 2), (16, 6), (16, 16), (64, 12), (64, 24)].map(moves), [true; 5]);
        assert_eq!([(16, 1), (16, 0), (16, 12), (16, 32), (64, 48)].map(moves), [false; 5]);
    }

    #[test]
    fn other_packets_have_no_affinity() {
        let ping = br#"{"method":"ping","id":"1"}"#;
        for bytes in [&ping[..], b"PROXY nonsense\r\n", &encoded(&Frame::Ping)] {
            assert_eq!(home_shard(bytes), Poll::Ready(None), "{bytes:?}");
        }
    }

    proptest! {
        #[test]
        fn complete_connect_selects_home_shard(uid in "[a-z]{1,20}", is_proxied: bool) {
            let binary = encoded(&Frame::Connect(Connect { uid: &uid, ..Connect::default() }));
            let json = format!(r#"{{"method":"connect","id":"1","params":{{"uid":"{uid}","token":"t"}}}}"#);
            let home = u16::try_from(crc32fast::hash(uid.as_bytes()) % 4).unwrap();
            for connect in [&binary, json.as_bytes()] {
                let bytes = [if is_proxied { PROXY } else { &[] }, connect].concat();
                prop_assert_eq!(home_shard(&bytes), Poll::Ready(Some(ShardId(home))));
                for size in 0..bytes.len() {
                    prop_assert_eq!(home_shard(bytes.split_at(size).0), Poll::Pending);
                }
            }
        }
    }
}
