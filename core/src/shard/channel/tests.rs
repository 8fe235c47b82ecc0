#![expect(clippy::unwrap_used, clippy::wildcard_enum_match_arm, reason = "tests")]

use super::*;
use crate::{
    model::{
        id::ShardId,
        message::{Message, flag},
        row::ChannelRows,
    },
    peer::envelope::Origin,
    request::RequestToken,
    settings::Settings,
    shard::testing::{context, load_channel},
};

/// A send gate and its dependencies.
struct Fixture {
    ctx: Context,
    gate: SendGate,
    cache: StateCache,
    replicas: Replicas,
    system_accounts: SystemAccounts,
    channel: ChannelId,
}

impl Fixture {
    /// Creates a fixture with `channel` cached.
    fn new(channel: ChannelId) -> Self {
        let (mut ctx, mut cache) = (context(Settings::default()), StateCache::default());
        load_channel(&mut ctx, &mut cache, &channel, ChannelRows::default());
        let (gate, system_accounts) = (SendGate::default(), SystemAccounts::default());
        Self { ctx, gate, cache, replicas: Replicas::new(1), system_accounts, channel }
    }

    /// Submits unstored send `number` from "a", whose predecessor is `after`.
    fn send(&mut self, epoch: u32, (number, after): (u64, u64), trusted: bool) {
        let channel = self.channel.clone();
        let flags = flag::NO_PERSIST;
        let task = SendTask {
            message: Message { channel, flags, ..Message::example() },
            recipients: Some(Vec::new()),
            trusted,
            origin: Origin::Api { token: RequestToken(1) },
            from: ShardAddr { node: self.ctx.settings.node, shard: ShardId(0) },
            number,
            original: None,
        };
        let epoch = Epoch { incarnation: 1, count: epoch };
        let Self { ctx, gate, cache, replicas, system_accounts, .. } = self;
        gate.on_send(
            ctx,
            &mut Authorizer { cache, replicas, system_accounts },
            Arc::new(task),
            epoch,
            after,
        );
    }

    /// The IDs of the lookups started since the last call.
    fn take_lookups(&mut self) -> Vec<u64> {
        let requests = self.ctx.tasks.drain(..).filter_map(|task| match task {
            Task::Envelope(Envelope::Request { id, .. }) => Some(id),
            _ => None,
        });
        requests.collect()
    }

    /// Responds to a lookup on behalf of the recipient's Raft group.
    fn respond(&mut self, lookup: u64, code: Code) {
        let Self { ctx, gate, cache, replicas, system_accounts, channel } = self;
        let authorizer = &mut Authorizer { cache, replicas, system_accounts };
        gate.on_verdict(ctx, authorizer, lookup, &*channel, code, false);
    }

    /// The send responses since the last call. `None` is a retry request.
    fn take_responses(&mut self) -> Vec<(u64, Option<Code>)> {
        let mut answered = Vec::new();
        for task in self.ctx.tasks.drain(..) {
            if let Task::Envelope(Envelope::Sent { number, outcome, .. }) = task {
                let code = match outcome {
                    SendOutcome::Done { code, .. } => Some(code),
                    SendOutcome::Retry => None,
                };
                answered.push((number, code));
            }
        }
        answered
    }
}

#[test]
fn send_waits_behind_remote_lookup() {
    let mut world = Fixture::new(ChannelId::new("a@b", kind::PERSON));
    world.send(1, (1, 1), false);
    let [lookup_id] = world.take_lookups().try_into().unwrap();
    world.send(1, (2, 1), true);
    assert!(world.take_responses().is_empty(), "the second send must wait for the first");
    world.respond(lookup_id, Code::InBlacklist);
    assert_eq!(world.take_responses(), [(1, Some(Code::InBlacklist)), (2, Some(Code::Success))]);
}

#[test]
fn lookup_is_shared_only_within_a_turn() {
    let mut world = Fixture::new(ChannelId::new("a@b", kind::PERSON));
    world.send(1, (1, 1), false);
    world.send(1, (2, 1), false);
    world.gate.begin_step();
    world.send(1, (3, 2), false);
    let [first, second] = world.take_lookups().try_into().unwrap();
    world.respond(first, Code::Success);
    assert_eq!(world.take_responses(), [(1, Some(Code::Success)), (2, Some(Code::Success))]);
    world.respond(second, Code::InBlacklist);
    assert_eq!(world.take_responses(), [(3, Some(Code::InBlacklist))]);
    world.send(1, (4, 3), false);
    assert_eq!(world.take_lookups().len(), 1, "a completed lookup is not reused");
}

#[test]
fn gap_rejects_sends_until_next_epoch() {
    let mut world = Fixture::new(ChannelId::new("i", kind::INFO));
    world.send(1, (1, 1), false);
    world.send(1, (3, 2), false);
    world.send(1, (2, 1), false);
    assert_eq!(world.take_responses(), [(1, Some(Code::Success)), (3, None), (2, None)]);
    world.send(2, (2, 2), false);
    world.send(2, (3, 2), false);
    assert_eq!(world.take_responses(), [(2, Some(Code::Success)), (3, Some(Code::Success))]);
}
