#![expect(clippy::indexing_slicing, clippy::wildcard_enum_match_arm, reason = "tests")]

use super::*;
use crate::{row::SlotRows, settings::Settings, shard::testing::context};

const SLOT: SlotId = SlotId(3);

/// One Raft group's webhook queue and its dependencies.
struct World {
    ctx: Context,
    webhook: Webhook,
    store: Store,
    slots: Slots,
    presence: Presence,
}

impl World {
    fn new() -> Self {
        let settings = Settings { tells: tell::ALL, tells_status: true, ..Settings::default() };
        let (mut ctx, mut slots) = (context(settings), Slots::new(1));
        slots.open(&mut ctx, SLOT, SlotRows::default());
        let (store, presence) = (Store::default(), Presence::default());
        let mut world = Self { ctx, webhook: Webhook::default(), store, slots, presence };
        world.with(|webhook, ctx, sources| webhook.begin(ctx, sources, SLOT));
        world
    }

    fn with(&mut self, act: impl FnOnce(&mut Webhook, &mut Context, &mut Sources<'_>)) {
        let Self { ctx, webhook, store, slots, presence } = self;
        act(webhook, ctx, &mut Sources { store, slots, presence });
    }

    /// Adds events as if entries had created them.
    fn add(&mut self, numbers: std::ops::RangeInclusive<u64>) {
        let event = |number| StoredNotice {
            number,
            total: 100 * number,
            time_ms: 0,
            notice: Some(Notice::Status { item: "u-0-1-1-1-1".into() }),
            message: None,
        };
        let events = numbers.map(event).collect();
        self.with(|webhook, ctx, sources| webhook.feed_new(ctx, sources, SLOT, events));
    }

    /// The incarnation and number of each event dispatched since the last call.
    fn dispatched(&mut self) -> Vec<(u64, u64)> {
        let gone = self.ctx.out.effects.drain(..).filter_map(|effect| match effect {
            Effect::Dispatch(Dispatch { incarnation, number, .. }) => Some((incarnation, number)),
            _ => None,
        });
        gone.collect()
    }

    /// Acknowledges one event. Returns the number up to which rows can be deleted.
    fn take(&mut self, (incarnation, number): (u64, u64)) -> Option<u64> {
        let taken = (SLOT, incarnation, number);
        self.with(|webhook, ctx, sources| webhook.on_dispatched(ctx, sources, taken));
        self.slots.get(SLOT).and_then(|state| state.notices_done())
    }
}

#[test]
fn rows_go_when_all_before_them_are_taken() {
    let mut world = World::new();
    world.add(1..=3);
    let gone = world.dispatched();
    assert_eq!(gone.iter().map(|(_, number)| *number).collect::<Vec<_>>(), [1, 2, 3]);
    assert_eq!(world.take(gone[1]), None);
    assert_eq!(world.take(gone[2]), None);
    assert_eq!(world.take(gone[0]), Some(3));
}

#[test]
fn what_was_taken_when_another_led_counts_for_nothing() {
    let mut world = World::new();
    world.add(1..=1);
    let before = world.dispatched();
    world.webhook.end(SLOT);
    world.with(|webhook, ctx, sources| webhook.begin(ctx, sources, SLOT));
    world.add(1..=1);
    let after = world.dispatched();
    assert_eq!(world.take(before[0]), None);
    assert_eq!(world.take(after[0]), Some(1));
}
