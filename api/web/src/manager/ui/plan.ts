// What the cluster says it would do, in words.

import { said } from '../server-text';
import { t } from '../words';
import { PERSON } from './channels';

export type PlanStep = { what: string; [detail: string]: unknown };

const text = (value: unknown) => (value === null || value === undefined || value === '' ? t('none') : String(value));

/** What the lists of a person do that are not like those of other channels. */
function personLine(what: string): string | undefined {
  const lines: Record<string, string> = {
    channel_allow: t('Applies only if whitelistOffOfPerson is false: only listed users can then send to this user.'),
    channel_disallow: t('Applies only if whitelistOffOfPerson is false: these users can then no longer send to this user.'),
  };
  return lines[what];
}

/** What follows from an act of one step. Its title says of whom. */
function actLine(what: string): string | undefined {
  const lines: Record<string, string> = {
    channel_ban: t('All sends will be rejected, including those from backends. Members and messages are kept.'),
    channel_unban: t('The channel will accept messages again, unless it is disbanded.'),
    channel_disband: t('All sends will be rejected because the channel is disbanded. Members and messages are kept, and the channel can be restored.'),
    channel_restore: t('The channel will be restored with its members and messages.'),
    channel_join: t('These users will receive new messages, and can send unless a list or ban blocks them. If the channel does not exist, it will be created.'),
    channel_leave: t('These users will no longer receive or send messages in this channel.'),
    channel_deny: t('These users will be blocked from sending to this channel.'),
    channel_pardon: t('The deny list will no longer block these users.'),
    channel_allow: t('The allow list will admit these users. A non-empty allow list blocks all other users.'),
    channel_disallow: t('These users will be blocked from sending, unless the allow list becomes empty.'),
    room_update: t('The settings apply immediately. Current viewers stay in the room.'),
    room_kick: t('These users will be removed as viewers. Their connections stay open.'),
    user_ban: t('New logins will be rejected. Existing connections will be closed.'),
    user_unban: t('The user will be able to log in again.'),
    user_mute: t('The user will be unable to send messages, but will still receive them.'),
    user_unmute: t('The user will be able to send messages again.'),
    user_logout: t('All connections of the user will be closed and all device tokens revoked. The backend must issue new tokens.'),
    plugin_bind: t('The plugin will receive messages sent to this user and can reply to them.'),
    plugin_unbind: t('The plugin will no longer receive messages sent to this user.'),
    plugin_install: t('The plugin will run on every node that accepts it, with the full privileges of the server process. It replaces any plugin with the same name.'),
    plugin_restart: t('The plugin will restart immediately.'),
    plugin_uninstall: t('The plugin will be stopped and its file deleted from this node. Its data is kept.'),
    plugin_configure: t('The plugin on this node receives the new settings immediately.'),
    stress_add: t('The tester can then run load tests against this cluster.'),
    stress_remove: t('The tester is removed from this list. Its process keeps running.'),
    stress_start: t('The test runs until you stop it, for at most one day.'),
    stress_stop: t('The simulated users will disconnect. Their messages are kept.'),
  };
  return lines[what];
}

/** A step as a sentence; one that this page does not know stands as it came. */
function planLine({ what, ...details }: PlanStep): string {
  // Nodes write a channel with its type behind it.
  const isPerson = String(details.target).endsWith(`(${PERSON})`);
  const { slot = '', from = '', to = '', node = '', uid = '' } = Object.fromEntries(Object.entries(details).map(([name, value]) => [name, text(value)]));
  switch (what) {
    case 'leader_moves':
      return details.to ? t('Leadership of slot {0} moves from node {1} to node {2}.', slot, from, to) : t('Leadership of slot {0} moves to another node.', slot);
    case 'replica_moves':
      return details.to ? t('The replica of slot {0} moves from node {1} to node {2}.', slot, from, to) : t('The replica of slot {0} moves to another node.', slot);
    case 'replica_count_falls':
      return t('Replicas per slot fall from {0} to {1}.', from, to);
    case 'connection_ends':
      return t('A connection of {0} on node {1} will be closed.', uid, node);
    case 'node_awaited':
      return t('Node {0} is offline, so the removal may wait until it is back or removed.', node);
    case 'node_leaves':
      return t('Node {0} leaves the cluster.', node);
    case 'node_stays':
      return t('Node {0} stays in the cluster.', node);
    case 'node_leads_nothing':
      return details.may_stop ? t('Node {0} will lead no slots and can then be stopped.', node) : t('Node {0} will lead no slots. Do not stop it yet: some slots would lose quorum.', node);
    case 'node_leads_again':
      return t('Leadership will be rebalanced to include node {0}.', node);
    default:
      return (isPerson && personLine(what)) || actLine(what) || [what.replaceAll('_', ' '), ...Object.entries(details).map(([name, value]) => `${name} ${JSON.stringify(value)}`)].join(', ');
  }
}

/** The steps for which the cluster will find nodes. Many are one sentence. */
function openLines(open: PlanStep[], areReplicasMoved: boolean): string[] {
  if (open.length < 2) return open.map(planLine);
  const led = open.filter(({ what }) => what === 'leader_moves').length;
  const node = text(open[0]?.from);
  return [areReplicasMoved
    ? t('{0} slot replicas move from node {1} to other nodes. It leads {2} of these slots.', open.length, node, led)
    : t('Leadership of {0} slots moves from node {1} to other nodes.', led, node)];
}

/** A plan as sentences. */
export function planLines(steps: PlanStep[]): string[] {
  const isOpen = ({ what, from, to }: PlanStep) => (what === 'leader_moves' || what === 'replica_moves') && !to && from;
  const isDropped = ({ what }: PlanStep) => what === 'replica_dropped';
  const dropped = steps.filter(isDropped);
  const isRemoval = steps.some(({ what }) => what === 'node_leaves');
  const areReplicasMoved = steps.some(({ what }) => what === 'replica_moves') || (isRemoval && !dropped.length);
  return [
    ...openLines(steps.filter(isOpen), areReplicasMoved),
    ...(dropped.length ? [t('The replicas of {0} slots on node {1} are dropped. No other node receives them.', dropped.length, text(dropped[0]?.from))] : []),
    ...steps.filter((step) => !isOpen(step) && !isDropped(step)).map(planLine),
  ];
}

/** The fault tolerance that is left after a plan that lowers it. */
export function planWarning(steps: PlanStep[]): string | undefined {
  const fall = steps.find(({ what }) => what === 'replica_count_falls');
  if (!fall) return undefined;
  return fall.tolerates
    ? t('Node failures tolerated afterwards: {0}.', text(fall.tolerates))
    : t('The cluster then tolerates no node failure. To avoid that, add a node first.');
}

/** Why something can't be done, or why a node must not stop now. */
export function whyNot(reason: string | null): string {
  switch (reason) {
    case 'last_replica':
      return t('it holds the only replica of a slot');
    case 'would_lose_majority':
      return t('slots would lose quorum');
    case 'moving':
      return t('replicas are moving');
    case 'behind':
      return t('another replica is lagging');
    default:
      return reason ? said(reason) : t('rejected by the cluster');
  }
}
