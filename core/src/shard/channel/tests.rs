#![expect(clippy::unwrap_used, clippy::wildcard_enum_match_arm, reason = "tests")]

use super::*;
use crate::{
    envelope::Origin,
    id::ShardId,
    message::Message,
    request::RequestToken,
    row::ChannelRows,
    settings::Settings,
    shard::testing::{context, load_channel},
};

/// A send gate and its dependencies.
struct World {
    ctx: Context,
    gate: SendGate,
    store: Store,
    slots: Slots,
    systems: Systems,
    channel: ChannelId,
}

impl World {
    /// Creates a fixture with `channel` cached.
    fn new(channel: ChannelId) -> Self {
        let (mut ctx, mut store) = (context(Settings::default()), Store::default());
        load_channel(&mut ctx, &mut store, &channel, ChannelRows::default());
        let (gate, systems) = (SendGate::default(), Systems::default());
        Self { ctx, gate, store, slots: Slots::new(1), systems, channel }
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
        let Self { ctx, gate, store, slots, systems, .. } = self;
        gate.on_send(ctx, &mut Judge { store, slots, systems }, (Arc::new(task), epoch, after));
    }

    /// The IDs of the lookups started since the last call.
    fn asked(&mut self) -> Vec<u64> {
        let requests = self.ctx.local.drain(..).filter_map(|task| match task {
            Task::Envelope(Envelope::Request { id, .. }) => Some(id),
            _ => None,
        });
        requests.collect()
    }

    /// Responds to a lookup on behalf of the recipient's Raft group.
    fn answer(&mut self, question: u64, code: Code) {
        let Self { ctx, gate, store, slots, systems, channel } = self;
        let judge = &mut Judge { store, slots, systems };
        gate.on_verdict(ctx, judge, (question, &*channel), (code, false));
    }

    /// The send responses since the last call. `None` is a retry request.
    fn answered(&mut self) -> Vec<(u64, Option<Code>)> {
        let mut answered = Vec::new();
        for task in self.ctx.local.drain(..) {
            if let Task::Envelope(Envelope::Sent { number, outcome, .. }) = task {
                let code = match outcome {
                    SendOutcome::Done { code, .. } => Some(code),
                    SendOutcome::Again => None,
                };
                answered.push((number, code));
            }
        }
        answered
    }
}

#[test]
fn a_send_waits_behind_one_that_another_slot_has_to_judge() {
    let mut world = World::new(ChannelId::new("a@b", kind::PERSON));
    world.send(1, (1, 1), false);
    let [asked] = world.asked().try_into().unwrap();
    world.send(1, (2, 1), true);
    assert!(world.answered().is_empty(), "the second send must wait for the first");
    world.answer(asked, Code::InBlacklist);
    assert_eq!(world.answered(), [(1, Some(Code::InBlacklist)), (2, Some(Code::Success))]);
}

#[test]
fn sends_of_one_step_share_a_question_and_a_later_one_has_its_own() {
    let mut world = World::new(ChannelId::new("a@b", kind::PERSON));
    world.send(1, (1, 1), false);
    world.send(1, (2, 1), false);
    world.gate.begin_step();
    world.send(1, (3, 2), false);
    let [first, second] = world.asked().try_into().unwrap();
    world.answer(first, Code::Success);
    assert_eq!(world.answered(), [(1, Some(Code::Success)), (2, Some(Code::Success))]);
    world.answer(second, Code::InBlacklist);
    assert_eq!(world.answered(), [(3, Some(Code::InBlacklist))]);
    world.send(1, (4, 3), false);
    assert_eq!(world.asked().len(), 1, "a completed lookup is not reused");
}

#[test]
fn after_a_gap_nothing_is_taken_until_all_comes_again() {
    let mut world = World::new(ChannelId::new("i", kind::INFO));
    world.send(1, (1, 1), false);
    world.send(1, (3, 2), false);
    world.send(1, (2, 1), false);
    assert_eq!(world.answered(), [(1, Some(Code::Success)), (3, None), (2, None)]);
    world.send(2, (2, 2), false);
    world.send(2, (3, 2), false);
    assert_eq!(world.answered(), [(2, Some(Code::Success)), (3, Some(Code::Success))]);
}
