#![expect(clippy::indexing_slicing, clippy::wildcard_enum_match_arm, reason = "tests")]

use super::*;
use crate::{model::row::RaftGroupRows, settings::Settings, shard::testing::context};

const RAFT_GROUP: RaftGroupId = RaftGroupId(3);

/// One Raft group's webhook queue and its dependencies.
struct Fixture {
    ctx: Context,
    webhook: Webhook,
    cache: StateCache,
    replicas: Replicas,
    presence: Presence,
}

impl Fixture {
    fn new() -> Self {
        let settings = Settings {
            webhook_flags: webhook_flag::ALL,
            status_webhook_on: true,
            ..Settings::default()
        };
        let (mut ctx, mut replicas) = (context(settings), Replicas::new(1));
        replicas.open(&mut ctx, RAFT_GROUP, RaftGroupRows::default());
        let (cache, presence) = (StateCache::default(), Presence::default());
        let mut world = Self { ctx, webhook: Webhook::default(), cache, replicas, presence };
        world.with(|webhook, ctx, sources| webhook.begin(ctx, sources, RAFT_GROUP));
        world
    }

    fn with(&mut self, action: impl FnOnce(&mut Webhook, &mut Context, &mut Sources<'_>)) {
        let Self { ctx, webhook, cache, replicas, presence } = self;
        action(webhook, ctx, &mut Sources { cache, replicas, presence });
        webhook.check_invariants();
    }

    /// Adds events as if entries had created them.
    fn add(&mut self, numbers: std::ops::RangeInclusive<u64>) {
        let event = |number| QueuedWebhook {
            number,
            total: 100 * number,
            time_ms: 0,
            record: Some(WebhookRecord::Status { item: "u-0-1-1-1-1".into() }),
            message: None,
            is_trimmed: false,
        };
        let events = numbers.map(event).collect();
        self.with(|webhook, ctx, sources| webhook.feed_new(ctx, sources, RAFT_GROUP, events));
    }

    /// The incarnation and number of each event dispatched since the last call.
    fn dispatched(&mut self) -> Vec<(u64, u64)> {
        let dispatched = self.ctx.out.effects.drain(..).filter_map(|effect| match effect {
            Effect::Dispatch(Dispatch { incarnation, number, .. }) => Some((incarnation, number)),
            _ => None,
        });
        dispatched.collect()
    }

    /// Acknowledges one event. Returns the number up to which rows can be deleted.
    fn acknowledge(&mut self, (incarnation, number): (u64, u64)) -> Option<u64> {
        let taken = EventKey { raft_group: RAFT_GROUP, incarnation, number };
        self.with(|webhook, ctx, sources| webhook.on_dispatched(ctx, sources, taken, false));
        self.replicas.get(RAFT_GROUP).and_then(|state| state.webhooks_acked())
    }
}

#[test]
fn rows_are_deleted_only_as_a_prefix() {
    let mut world = Fixture::new();
    world.add(1..=3);
    let dispatched = world.dispatched();
    assert_eq!(dispatched.iter().map(|(_, number)| *number).collect::<Vec<_>>(), [1, 2, 3]);
    assert_eq!(world.acknowledge(dispatched[1]), None);
    assert_eq!(world.acknowledge(dispatched[2]), None);
    assert_eq!(world.acknowledge(dispatched[0]), Some(3));
}

#[test]
#[should_panic(expected = "bytes in a webhook window")]
fn invariants_detect_bytes_that_no_event_holds() {
    let mut world = Fixture::new();
    world.add(1..=2);
    world.with(|webhook, _, _| webhook.0[&RAFT_GROUP].size += 1);
}

#[test]
fn ack_from_earlier_leadership_is_ignored() {
    let mut world = Fixture::new();
    world.add(1..=1);
    let before = world.dispatched();
    world.webhook.end(RAFT_GROUP);
    world.with(|webhook, ctx, sources| webhook.begin(ctx, sources, RAFT_GROUP));
    world.add(1..=1);
    let after = world.dispatched();
    assert_eq!(world.acknowledge(before[0]), None);
    assert_eq!(world.acknowledge(after[0]), Some(1));
}
