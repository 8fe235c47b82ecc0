//! Multicast: a large group's message crosses to each node once, without the presence owners. One
//! shard there relays it to the others, and each finds the members among its own sessions.

use std::sync::Arc;

use super::{
    Delivery,
    batches::exclude_newer_sessions,
    lookup::{INDEX_ENTRIES_PER_LOOKUP, LOOKUPS_PER_BATCH, LOOKUPS_PER_STEP, copy_for_newer},
    routes::Paths,
};
use crate::{
    model::{
        id::{NodeId, ShardAddr, ShardId},
        message::SharedMessage,
    },
    peer::envelope::{BatchContent, DeliveryPlan, Envelope, Except, Multicast},
    shard::{
        context::Context, presence::DRIFT_MS, routing::shards_of, session::Sessions,
        task::Completion,
    },
};

/// A multicast whose recipients on this shard have not been looked up yet.
#[derive(Debug)]
pub(super) struct Arrival {
    multicast: Arc<Multicast>,
    except: Except,
    pub(super) completion: Completion,
}

/// Where one transmission of a multicast goes.
#[derive(Clone, Copy)]
pub(super) struct Targets<'a> {
    /// The nodes to send it to now.
    pub(super) nodes: &'a [NodeId],
    /// All paths of its route, by which a receiver detects a node that was omitted.
    pub(super) paths: &'a Paths,
}

impl Delivery {
    /// Sends a message to all shards of the target nodes.
    pub(super) fn multicast(
        &mut self,
        ctx: &mut Context,
        message: &SharedMessage,
        plan: &DeliveryPlan,
        targets: Targets<'_>,
        except: Except,
        completion: Completion,
    ) {
        let Targets { nodes, paths } = targets;
        let age_ms = ctx.now.clock_ms().saturating_sub(except.cutoff_ms()).max(0);
        let multicast = Arc::new(Multicast {
            message: message.clone(),
            parts: plan.clone(),
            sets: Vec::new(),
            origin: ctx.me(),
            nodes: [&*paths.multicast, &*paths.detour].concat(),
            unix_ms: ctx.now.unix_ms.saturating_sub(age_ms),
        });
        let content = BatchContent::Multicast { multicast, except };
        for &node in nodes {
            ctx.metrics.flow.multicasts += 1;
            match ctx.routing.peer(node) {
                Some(peer) => {
                    // This shard has a link of its own to that one.
                    let shard = ShardId(ctx.me().shard.0 % peer.shard_count.max(1));
                    self.send_batch(ctx, ShardAddr { node, shard }, content.clone(), completion);
                }
                None => self.relay(ctx, &content, completion),
            }
        }
    }

    fn relay(&mut self, ctx: &mut Context, content: &BatchContent, completion: Completion) {
        for to in shards_of(ctx.settings.node, ctx.settings.shard_count) {
            self.send_batch(ctx, to, content.clone(), completion);
        }
    }

    pub(crate) fn on_multicast(
        &mut self,
        ctx: &mut Context,
        multicast: Arc<Multicast>,
        except: Except,
        completion: Completion,
    ) {
        let Completion::Batch(receipt) = completion else { return };
        if receipt.from.node != ctx.settings.node {
            return self.relay(ctx, &BatchContent::Multicast { multicast, except }, completion);
        }
        // The report precedes the receipt on both hops, so the origin still has the message.
        let peers = ctx.routing.peers().map(|(node, _)| node);
        for node in peers.filter(|node| !multicast.nodes.contains(node)).collect::<Vec<_>>() {
            ctx.send_to(receipt.from, Envelope::NodeOmitted { origin: multicast.origin, node });
        }
        self.completions.hold(completion);
        let except = exclude_newer_sessions(except, ctx.now.clock_ms());
        let channel = multicast.message.channel.clone();
        self.arrivals.push(channel, Arrival { multicast, except, completion });
    }

    /// Turns the next multicasts into pushes, serving channels round-robin.
    pub(crate) fn deliver_multicasts(&mut self, ctx: &mut Context, sessions: &mut Sessions) {
        let (users, departed) = sessions.by_user();
        let mut cost = 0;
        while cost < LOOKUPS_PER_STEP
            && let Some(Arrival { multicast, except, completion }) = self.arrivals.pop()
        {
            let Multicast { message, parts, unix_ms, .. } = &*multicast;
            let (sender, cutoff_ms) = (except.sender(), except.cutoff_ms());
            let (mut conns, mut newer) = (Vec::new(), Vec::new());
            cost += self.local_members.find(ctx, users, &message.channel, parts, |session| {
                if session.since_ms - i64::from(DRIFT_MS) > cutoff_ms {
                    newer.push(session.conn);
                } else if sender != Some(ctx.session(session.conn))
                    && (session.is_open || departed.was_online(session.conn, cutoff_ms, *unix_ms))
                {
                    conns.push(session.conn);
                }
            });
            cost += LOOKUPS_PER_BATCH + (conns.len() + newer.len()) / INDEX_ENTRIES_PER_LOOKUP;
            if !conns.is_empty() {
                self.queue_push(message.clone(), conns.into(), completion);
            }
            if !newer.is_empty()
                && let Some(copy) = copy_for_newer(ctx, message)
            {
                self.queue_push(copy, newer.into(), completion);
            }
            self.completions.release(ctx, completion);
        }
    }
}
