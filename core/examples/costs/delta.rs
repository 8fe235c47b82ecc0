//! Measures the core's CPU cost for streams. Deltas of many streams pass through `Shard::step` to
//! two online members each, with instant commits and no I/O. Prints nanoseconds per delta,
//! including its two EVENTs, for single and batched deltas.

use std::time::Duration;

use jindou_core::{
    model::{
        id::ChannelId,
        stream::{EventAction, StreamEvent, StreamKey},
    },
    protocol::crypto::ClientKey,
    request::{Reply, Request},
};
use jindou_model::harness::world::World;

use crate::{connect, start_node};

const STREAMS: u8 = 64;
const ROUNDS: u64 = 2_000;
/// A shard proposes waiting deltas at most this often.
const ROUND_MS: u64 = 5;

pub(crate) fn run() {
    let mut world = start_node();
    for stream in 0..STREAMS {
        let members = [2 * stream, 2 * stream + 1].map(|n| {
            let uid = format!("user-{n}");
            connect(&mut world, &uid, &ClientKey::from_seed([n + 1; 32]));
            uid
        });
        world.create_group(&format!("g{stream}"), &[&members[0], &members[1]]);
    }
    measure(&mut world, 1, "one by one");
    measure(&mut world, 20, "20 at a time");
}

fn measure(world: &mut World, batch: u64, name: &str) {
    let entry_count = |world: &World| world.logs.values().map(Vec::len).sum::<usize>();
    run_round(world, batch, name, 0);
    (world.step_time, world.written) = (Duration::ZERO, (0, 0));
    let entries_before = entry_count(world);
    let count: usize = (1..=ROUNDS / batch).map(|round| run_round(world, batch, name, round)).sum();
    println!(
        "{name}: {} ns per delta; {:.1} deltas, {} bytes of log and {} bytes of rows each",
        world.step_time.as_nanos() / count as u128,
        count as f64 / (entry_count(world) - entries_before) as f64,
        world.written.0 / count,
        world.written.1 / count,
    );
}

/// Appends `batch` deltas to every stream in one turn, and returns their number.
fn run_round(world: &mut World, batch: u64, name: &str, round: u64) -> usize {
    let (number, mut tokens) = (format!("{name}-{}", round / 1_000), Vec::new());
    for n in 0..batch {
        for stream in 0..STREAMS {
            let id = format!("g{stream}");
            tokens.push(world.request(&id, delta(&id, &number, round * batch + n)));
        }
    }
    world.tick(ROUND_MS);
    world.run();
    world.outputs.clear();
    for token in &tokens {
        let reply = world.take_reply(*token);
        assert!(matches!(reply, Some(Reply::Event(_))), "{reply:?}");
    }
    tokens.len()
}

fn delta(group: &str, number: &str, n: u64) -> Request {
    Request::StreamEvent(Box::new(StreamEvent {
        stream: StreamKey::new(ChannelId::new(group, 2), number),
        display_channel_id: group.into(),
        from: "bot".into(),
        message_id: 1_895_423_981_234_176_000,
        event_id: format!("event-{n}").into(),
        kind: "stream.delta".into(),
        substream: "main".into(),
        visibility: "".into(),
        occurred_ms: 0,
        payload: br#"{"kind":"text","delta":" word"}"#.as_slice().into(),
        action: EventAction::Append(" word".into()),
        claimed: true,
    }))
}
