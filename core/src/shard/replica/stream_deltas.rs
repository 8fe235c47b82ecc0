//! A response that is streamed token by token produces dozens of deltas per second, and each would
//! cost a log commit. So deltas wait briefly, and are proposed in batches.

use super::Replicas;
use crate::{
    entry::Command,
    model::{id::RaftGroupId, stream::StreamEvent},
    shard::context::Context,
    util::map::Set,
};

/// The minimum interval between two releases of deltas.
const INTERVAL_MS: u64 = 5;

/// Raft groups that have only deltas to propose. Any other proposal in the group includes them.
#[derive(Debug, Default)]
pub(super) struct Deltas {
    pub(super) waiting: Set<RaftGroupId>,
    /// The earliest time of the next release.
    due_ms: u64,
}

impl Replicas {
    /// Releases the waiting deltas for proposal if the interval has elapsed.
    pub(super) fn release_deltas(&mut self, ctx: &Context) {
        let Deltas { waiting, due_ms } = &mut self.deltas;
        if !waiting.is_empty() && *due_ms <= ctx.now.mono_ms {
            self.dirty.extend(waiting.drain(..));
            *due_ms = ctx.now.mono_ms + INTERVAL_MS;
        }
    }

    /// The deadline for proposing the waiting deltas.
    pub(crate) fn deltas_due_ms(&self) -> Option<u64> {
        (!self.deltas.waiting.is_empty()).then_some(self.deltas.due_ms)
    }
}

/// Whether a command is a stream delta, or can wait with one.
pub(super) fn is_delta(command: &Command) -> bool {
    matches!(command, Command::TimeStream(_))
        || event_of(command).is_some_and(|event| event.action.is_delta())
}

/// The stream event in a command, if it has one.
pub(crate) fn event_of(command: &Command) -> Option<&StreamEvent> {
    if let Command::AppendEvent(append) | Command::AppendEventAfterGap(append) = command {
        Some(&append.event)
    } else if let Command::AppendDelta(delta) = command {
        Some(&delta.append.event)
    } else if let Command::StreamEvent(event) = command {
        Some(event)
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        effect::Effect,
        model::{
            id::ChannelId,
            row::RaftGroupRows,
            stream::{EventAction, StreamEvent, StreamKey},
        },
        settings::Settings,
        shard::{replica::Waiter, testing},
    };

    fn event(action: EventAction) -> Command {
        Command::StreamEvent(Box::new(StreamEvent {
            stream: StreamKey::new(ChannelId::new("g", 2), "c"),
            display_channel_id: "g".into(),
            from: "".into(),
            message_id: 0,
            event_id: "1".into(),
            kind: "stream.delta".into(),
            substream: "main".into(),
            visibility: "".into(),
            occurred_ms: 0,
            payload: "{}".into(),
            action,
            claimed: true,
        }))
    }

    #[test]
    fn deltas_are_batched_without_delaying_other_commands() {
        let mut ctx = testing::context(Settings::default());
        let mut replicas = Replicas::new(1);
        for raft_group in 0..5 {
            replicas.open(&mut ctx, RaftGroupId(raft_group), RaftGroupRows::default());
        }
        let mut propose = |at_ms, offered: &[(u16, EventAction)]| {
            ctx.now.mono_ms = at_ms;
            for (raft_group, action) in offered {
                let command = (event(action.clone()), Waiter::Detached);
                assert!(replicas.offer(&mut ctx, RaftGroupId(*raft_group), [command]));
            }
            replicas.flush(&mut ctx, |_, _| None);
            let proposed = ctx.out.effects.drain(..).filter_map(|effect| {
                if let Effect::Propose { raft_group, .. } = effect {
                    Some(raft_group.0)
                } else {
                    None
                }
            });
            (proposed.collect::<Vec<_>>(), replicas.deltas_due_ms())
        };
        let delta = || EventAction::Append("word ".into());
        assert_eq!(propose(100, &[(0, delta()), (1, delta())]), (vec![0, 1], None));
        assert_eq!(propose(101, &[(2, delta())]), (vec![], Some(105)));
        assert_eq!(propose(103, &[(3, delta()), (4, EventAction::Note)]), (vec![4], Some(105)));
        assert_eq!(propose(105, &[]), (vec![2, 3], None));
        assert_eq!(propose(200, &[]), (vec![], None));
    }
}
