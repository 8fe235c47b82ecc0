//! A node of the harness, driven by a fuzzer. At the end, every request must have a response and a
//! follower must reach the same state.

mod operations;
mod run;

use std::collections::BTreeMap;

use jindou_core::{
    effect::{Event, Port},
    model::{
        hook::Verdict,
        id::{ConnId, RaftGroupId, ShardId},
    },
    request::{Reply, Request, RequestToken, Target},
    settings::Settings,
};
pub use run::run;

use crate::{
    harness::{
        nodes::{Client, PEER, TURNS_MAX},
        world::{NODE, World},
    },
    store::Store,
};

/// The Raft groups that the node leads at the end of a case.
#[derive(Clone, Copy)]
enum Leads {
    All,
    Some,
    None,
}

struct Node {
    world: World,
    /// The harness holds every read, so that [`Node::run`] can reorder them. This holds them longer.
    hold_reads: bool,
    conns: [Option<Conn>; 3],
    next_generation: u32,
    /// Sends that require a response, on connections that have sent only complete JSON objects.
    sends: BTreeMap<Client, Vec<u64>>,
    next_send: u64,
}

/// An open connection and its protocol.
#[derive(Clone, Copy, Debug)]
struct Conn {
    client: Client,
    port: Port,
    upgraded: bool,
    /// JSON-RPC or binary; `None` before the first packet.
    json: Option<bool>,
}

impl Node {
    fn new(settings: Settings) -> Self {
        Self {
            world: World::with(settings),
            hold_reads: false,
            conns: [None; 3],
            next_generation: 1,
            sends: BTreeMap::new(),
            next_send: 0,
        }
    }

    /// Steps every shard until nothing is left to do.
    fn run(&mut self) {
        self.world.hold_reads = true;
        if !self.world.hold_commits {
            self.world.commit_held();
        }
        for _ in 0..TURNS_MAX {
            let more = self.world.turn();
            if !self.respond() && !more {
                return;
            }
        }
        panic!("the shards never became idle");
    }

    /// Responds as the webhook endpoint, the hook and the store. Returns whether anything waited.
    fn respond(&mut self) -> bool {
        let world = &mut self.world;
        let has_calls = !world.dispatched.is_empty() || !world.moderation_queue.is_empty();
        for dispatch in std::mem::take(&mut world.dispatched) {
            world.ack_dispatch(&dispatch);
        }
        while let Some((shard, request)) = world.moderation_queue.pop_front() {
            // Some requests get no verdict, and the others get it twice.
            let number = request.number;
            let verdict = match number % 5 {
                0 => continue,
                1 => Verdict::Rewrite(b"another".as_slice().into()),
                2 => Verdict::Reject(11),
                3 => Verdict::Unknown,
                _ => Verdict::Pass,
            };
            world.event(NODE, shard, Event::Moderated { number, verdict: verdict.clone() });
            world.event(NODE, shard, Event::Moderated { number, verdict });
        }
        (!self.hold_reads && world.complete_reads_in_reverse()) || has_calls
    }

    /// Installs a snapshot of the store's contents. Earlier reads may complete afterwards.
    fn install_snapshot(&mut self, raft_group: RaftGroupId) {
        self.world.lead(raft_group, false);
        self.world.fail_held(NODE, raft_group);
        self.run();
        self.world.open_raft_group(NODE, raft_group);
        self.world.apply_to(NODE, raft_group);
        self.run();
        self.world.lead(raft_group, true);
    }

    fn restart(&mut self) {
        self.world.restart();
        (self.hold_reads, self.conns) = (false, [None; 3]);
    }

    /// Opens a connection that reuses the slot of an earlier one.
    fn open(&mut self, index: usize, port: Port) {
        self.close(index);
        let slot = u16::try_from(index).unwrap();
        let shard = ShardId(slot % self.world.settings.shard_count);
        self.next_generation += 1;
        let conn = ConnId::new(shard, slot.into(), self.next_generation);
        let client = Client { node: NODE, conn };
        self.conns[index] = Some(Conn { client, port, upgraded: false, json: None });
        if !self.world.settings.json_off {
            self.sends.insert(client, Vec::new());
        }
        self.world.accept_as(client, port, PEER);
    }

    /// Disconnects the client.
    fn close(&mut self, index: usize) {
        if let Some(Conn { client, .. }) = self.conns[index].take()
            && !self.world.is_closed(client)
        {
            self.sends.remove(&client);
            self.world.disconnect(client);
        }
    }

    fn request(&mut self, to: Target, request: Request) -> RequestToken {
        let shard = self.next_generation % u32::from(self.world.settings.shard_count);
        self.world.request_at((NODE, ShardId(u16::try_from(shard).unwrap())), to, request)
    }

    fn advance(&mut self, ms: u64) {
        self.world.tick(ms);
        self.run();
    }

    /// Stops expecting responses on this connection, because its input may be malformed.
    fn garble(&mut self, client: Client) {
        self.sends.remove(&client);
    }

    /// Disconnects all clients and checks that no session remains.
    fn disconnect_all(&mut self) {
        (0..self.conns.len()).for_each(|index| self.close(index));
        self.run();
        for shard in (0..self.world.settings.shard_count).map(ShardId) {
            let token = self.request(Target::Shard(shard), Request::Metrics);
            self.run();
            let Some(Reply::Metrics(metrics)) = self.world.take_reply(token) else {
                panic!("no metrics")
            };
            assert_eq!((metrics.connections, metrics.sessions, metrics.online_users), (0, 0, 0));
        }
    }

    /// Runs to completion, with or without leaders. Checks that nothing is pending and that a
    /// follower replaying the logs reaches the same state.
    fn finish(mut self, leads: Leads) {
        let settings = (*self.world.settings).clone();
        (self.hold_reads, self.world.failing_reads) = (false, 0);
        self.world.complete_reads_in_reverse();
        for raft_group in (0..settings.raft_group_count).map(RaftGroupId) {
            let leading = match leads {
                Leads::All => true,
                Leads::Some => raft_group.0 % 2 == 0,
                Leads::None => false,
            };
            self.world.lead(raft_group, leading);
            if !leading {
                self.world.fail_held(NODE, raft_group);
            }
        }
        self.world.commit_held();
        self.run();
        for _ in 0..20 {
            self.advance(settings.request_ms / 5);
        }
        let world = &mut self.world;
        assert!(world.pending_requests.is_empty(), "a request got no reply");
        assert!(world.is_idle(NODE), "a shard still has pending work");
        assert_eq!((world.datasource_queries, world.token_checks.len()), (0, 0), "not configured");
        for (client, numbers) in &self.sends {
            if !world.is_closed(*client) {
                let output = world.take_bytes(*client);
                let output = String::from_utf8_lossy(&output);
                for number in numbers {
                    let count = output.matches(&format!("\"id\":\"s{number}\"")).count();
                    assert_eq!(count, 1, "responses to a send: {output}");
                }
            }
        }
        self.disconnect_all();
        let replica = World::replica(settings, Store::default(), self.world.logs.clone(), false);
        assert_eq!(replica.store(), self.world.store());
    }
}
