//! Chooses how a group's messages reach each node: by multicast, or through the presence owners.
//!
//! The choice depends on the group's size and on the state of the peers, so it can change while
//! messages are in flight. Those are then repeated on the new path ahead of later ones (G6, G8).

use std::collections::VecDeque;

use super::{Delivery, batches::exclude_newer_sessions, multicast::Targets};
use crate::{
    model::{
        channel_info::kind::is_pair,
        id::{ChannelId, NodeId, ONLINE_COMMAND_CHANNEL, RaftGroupId},
        message::{Message, SharedMessage},
    },
    peer::envelope::{DeliveryPlan, Except, Part},
    shard::{context::Context, routing::RETENTION_MS, task::Completion},
    util::map::Map,
};

/// A multicast wakes every shard, so a cluster with more than this needs proportionally larger groups.
const SHARD_COUNT_BASE: usize = 128;
/// A multicast starts only if push histories would recognize all repeats: this many messages, of
/// which this many have no seq.
const REPEATS_MAX: usize = 1_536;
const UNNUMBERED_REPEATS_MAX: usize = 128;

/// The incomplete group messages that started on this shard, and the paths that they have taken.
#[derive(Debug, Default)]
pub(super) struct Routes {
    channels: Map<ChannelId, Route>,
    messages: Map<u64, RoutedMessage>,
    last: u64,
    /// The orders to close sessions among `messages`. Nothing may overtake them.
    resync_count: usize,
    /// The nodes that only other shards have reached, and when to forget them.
    unreached: Map<NodeId, u64>,
}

#[derive(Debug, Default)]
struct Route {
    /// `None`: everything passes through the presence owners.
    paths: Option<Paths>,
    /// Keys of `Routes::messages`, in order. The first is incomplete.
    numbers: VecDeque<u64>,
    /// The sum of `RoutedMessage::unnumbered`.
    unnumbered: usize,
}

/// Every known node, by the path to its sessions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Paths {
    pub(super) multicast: Vec<NodeId>,
    /// Served by the presence owners, which may reach them, and otherwise record what they miss.
    pub(super) detour: Vec<NodeId>,
}

#[derive(Debug)]
struct RoutedMessage {
    message: SharedMessage,
    plan: DeliveryPlan,
    /// For repeats.
    except: Except,
    /// What its work holds inside and outside of the channel's window.
    inside: Completion,
    outside: Completion,
    count: u32,
    /// What it counts against [`UNNUMBERED_REPEATS_MAX`].
    unnumbered: usize,
}

/// Whether a multicast may follow this message. Every hop must then acknowledge it.
pub(super) fn is_routed(message: &Message) -> bool {
    !is_pair(message.channel.kind) || message.is_resync()
}

impl Routes {
    /// The completion for which a [`Completion::Routed`] stands. Any other stands for itself.
    pub(super) fn resolve(&self, completion: Completion) -> Completion {
        let Completion::Routed { number, is_in_window } = completion else { return completion };
        let Some(routed) = self.messages.get(&number) else { return Completion::None };
        if is_in_window { routed.inside } else { routed.outside }
    }

    pub(super) fn hold(&mut self, number: u64) {
        if let Some(routed) = self.messages.get_mut(&number) {
            routed.count += 1;
        }
    }

    pub(super) fn release(&mut self, number: u64) {
        let Some(routed) = self.messages.get_mut(&number) else { return };
        routed.count -= 1;
        if routed.count == 0
            && let Some(RoutedMessage { message, unnumbered, .. }) =
                self.messages.swap_remove(&number)
            && let Some((index, _, route)) = self.channels.get_full_mut(&message.channel)
        {
            self.resync_count -= usize::from(message.is_resync());
            route.unnumbered -= unnumbered;
            while route.numbers.pop_front_if(|it| !self.messages.contains_key(it)).is_some() {}
            if route.numbers.is_empty() {
                self.channels.swap_remove_index(index);
            }
        }
    }

    pub(super) fn expire(&mut self, now_ms: u64) {
        self.unreached.retain(|_, until_ms| *until_ms > now_ms);
    }

    /// The paths for a large group. A multicast starts only to `cleared` nodes, and continues unless
    /// its node is dead or has `restarted`.
    fn choose(
        &self,
        ctx: &Context,
        route: Option<&Route>,
        cleared: &[NodeId],
        restarted: Option<NodeId>,
    ) -> Option<Paths> {
        let current = route.and_then(|route| route.paths.as_ref());
        let may_start = route.is_none_or(|route| {
            route.numbers.len() <= ctx.settings.capped(REPEATS_MAX)
                && route.unnumbered < UNNUMBERED_REPEATS_MAX
        });
        let takes_multicast = |node: NodeId| {
            let continues = current.is_some_and(|paths| paths.multicast.contains(&node));
            (may_start && cleared.contains(&node) && ctx.routing.is_up(node))
                || (continues && restarted != Some(node))
        };
        let own = ctx.settings.node;
        if self.resync_count > 0 || !takes_multicast(own) {
            return None;
        }
        let mut paths = Paths::default();
        for (node, peer) in ctx.routing.peers() {
            let is_direct = !peer.dead && takes_multicast(node);
            if is_direct { &mut paths.multicast } else { &mut paths.detour }.push(node);
        }
        paths.multicast.push(own);
        paths.detour.extend(self.unreached.keys().filter(|it| ctx.routing.peer(**it).is_none()));
        // Each detour passes through all presence owners.
        (current.is_some() || paths.detour.len() <= paths.multicast.len()).then_some(paths)
    }

    /// Checks the reference counts, and resolves `holds`.
    pub(super) fn check_invariants(&self, holds: &mut [Completion]) {
        let mut counts: Map<u64, u32> = Map::default();
        for hold in holds {
            if let Completion::Routed { number, .. } = *hold {
                *counts.entry(number).or_default() += 1;
                *hold = self.resolve(*hold);
            }
        }
        let expected: Map<u64, u32> = self.messages.iter().map(|(n, it)| (*n, it.count)).collect();
        assert_eq!(counts, expected, "holds of routed messages");
        assert!(self.channels.len() <= self.messages.len(), "a route has no message");
    }
}

fn suits_multicast(ctx: &Context, channel: &ChannelId, plan: &[Part]) -> bool {
    let peers = ctx.routing.peers().map(|(_, peer)| peer.shard_count);
    let shards = peers.chain([ctx.settings.shard_count]).map(usize::from);
    let shard_count = SHARD_COUNT_BASE.max(shards.sum());
    let count = Part::count(plan);
    count > ctx.settings.direct_recipients_max * shard_count / SHARD_COUNT_BASE
        // Every shard would look up every user of a list.
        && (count <= ctx.settings.inline_members_max || Part::are_sets(plan))
        // Unrelated commands share this channel, and would all follow one multicast.
        && &*channel.id != ONLINE_COMMAND_CHANNEL
}

impl Delivery {
    /// Delivers a message to all recipients in a plan.
    pub(super) fn deliver_plan(
        &mut self,
        ctx: &mut Context,
        message: &SharedMessage,
        plan: &DeliveryPlan,
        except: Except,
        inside: Completion,
    ) {
        // A change event needs no order, so one for a single user need not follow a multicast.
        let is_private = message.is_change_event() && Part::count(plan) == 1;
        if ctx.settings.shard_count == 1 || !is_routed(message) || is_private {
            return self.deliver_to_owners(ctx, message, plan, (except, inside));
        }
        let routes = &self.completions.routes;
        let route = routes.channels.get(&message.channel);
        let current = route.and_then(|route| route.paths.as_ref());
        let is_multicast = current.is_some() || suits_multicast(ctx, &message.channel, plan);
        let cleared = is_multicast.then(|| self.clearances.cleared_by_all(ctx));
        let paths = cleared.and_then(|cleared| routes.choose(ctx, route, cleared, None));
        if paths.as_ref() != current {
            self.switch_paths(ctx, &message.channel, paths.as_ref());
        }
        // Without peers, sessions have no push history.
        let unnumbered = if ctx.routing.has_peers() {
            usize::from(message.seq == 0 || message.is_notification())
        } else {
            UNNUMBERED_REPEATS_MAX
        };
        let routed = RoutedMessage {
            message: message.clone(),
            plan: plan.clone(),
            except: exclude_newer_sessions(except, ctx.now.clock_ms()),
            inside,
            outside: self.completions.parent_of(inside),
            count: 0,
            unnumbered,
        };
        let routes = &mut self.completions.routes;
        routes.last += 1;
        routes.messages.insert(routes.last, routed);
        routes.resync_count += usize::from(message.is_resync());
        let route = routes.channels.entry(message.channel.clone());
        let route = route.or_insert_with(|| Route { paths: paths.clone(), ..Route::default() });
        route.numbers.push_back(routes.last);
        route.unnumbered += unnumbered;
        let completion = Completion::Routed { number: routes.last, is_in_window: true };
        let paths = paths.as_ref().map(|paths| (paths, paths));
        self.send_routed(ctx, (message, plan), paths, (except, completion));
    }

    /// `paths`: those to take, and all of the route's.
    fn send_routed(
        &mut self,
        ctx: &mut Context,
        (message, plan): (&SharedMessage, &DeliveryPlan),
        paths: Option<(&Paths, &Paths)>,
        (except, completion): (Except, Completion),
    ) {
        self.completions.hold(completion);
        if let Some((paths, all)) = paths {
            let targets = Targets { nodes: &paths.multicast, paths: all };
            self.multicast(ctx, message, plan, targets, except, completion);
            for &node in &paths.detour {
                ctx.metrics.flow.detours += 1;
                let ms = except.cutoff_ms().min(ctx.now.clock_ms());
                self.deliver_to_owners(
                    ctx,
                    message,
                    plan,
                    (Except::Outside { ms, node }, completion),
                );
            }
        } else {
            self.deliver_to_owners(ctx, message, plan, (except, completion));
        }
        self.completions.release(ctx, completion);
    }

    /// Repeats a channel's incomplete messages on the paths that they have not taken.
    fn switch_paths(&mut self, ctx: &mut Context, channel: &ChannelId, paths: Option<&Paths>) {
        let Some(route) = self.completions.routes.channels.get_mut(channel) else { return };
        let old = std::mem::replace(&mut route.paths, paths.cloned());
        let mut added = paths.cloned().unwrap_or_default();
        added.multicast.retain(|node| old.as_ref().is_none_or(|it| !it.multicast.contains(node)));
        added.detour.retain(|node| old.as_ref().is_some_and(|it| !it.detour.contains(node)));
        let paths = paths.map(|all| (&added, all));
        for number in route.numbers.clone() {
            if let Some(routed) = self.completions.routes.messages.get(&number) {
                let (message, plan) = (routed.message.clone(), routed.plan.clone());
                let completion = Completion::Routed { number, is_in_window: false };
                self.send_routed(ctx, (&message, &plan), paths, (routed.except, completion));
            }
        }
    }

    /// Called on becoming leader. The receipts for earlier messages went to another shard, so all
    /// multicasts need a new clearance, even those of an earlier term that are still in flight.
    pub(crate) fn reset_routes(&mut self, ctx: &mut Context, raft_group: RaftGroupId) {
        self.clearances.discard(|_| true);
        let outdated = self.completions.routes.channels.iter().filter(|(channel, route)| {
            let base = channel.command_base().unwrap_or_else(|| ChannelId::clone(channel));
            route.paths.is_some() && base.raft_group(ctx.settings.raft_group_count) == raft_group
        });
        for channel in outdated.map(|(channel, _)| channel.clone()).collect::<Vec<_>>() {
            self.switch_paths(ctx, &channel, None);
        }
    }

    /// Handles a node that has connected, died or restarted. Its multicasts may be dropped afterwards.
    pub(crate) fn update_routes(&mut self, ctx: &mut Context, node: NodeId, has_restarted: bool) {
        self.clearances.on_routing_changed();
        let routes = &self.completions.routes;
        let changed = routes.channels.iter().filter(|(_, route)| route.paths.is_some()).filter_map(
            |(channel, route)| {
                let paths = routes.choose(ctx, Some(route), &[], has_restarted.then_some(node));
                (paths != route.paths).then(|| (channel.clone(), paths))
            },
        );
        for (channel, paths) in changed.collect::<Vec<_>>() {
            self.switch_paths(ctx, &channel, paths.as_ref());
        }
    }

    /// Handles a report that this shard's multicast has omitted a node.
    pub(crate) fn on_node_omitted(&mut self, ctx: &mut Context, node: NodeId) {
        let until_ms = ctx.now.mono_ms + RETENTION_MS;
        if self.completions.routes.unreached.insert(node, until_ms).is_none() {
            self.update_routes(ctx, node, false);
        }
    }
}
