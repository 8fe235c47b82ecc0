// Tolerated failures, service during an outage, healing, differing settings, upgrade holds and volatile storage.

import { count, span } from '../format';
import type { Healing, Overview, Tolerance } from '../overview';
import { at } from '../router';
import { t } from '../words';

export function describeTolerance({ nodes, zones }: Tolerance): string {
  return zones === undefined ? t('Further node failures tolerated: {0}.', nodes) : t('Further failures tolerated: {0} of the nodes, or {1} of the zones.', nodes, zones);
}

export function describeHealing({ state, replicas, seconds = 0, reason = '' }: Healing): string {
  const reasons: Record<string, string> = {
    no_spare_node: t('there is no spare node'),
    disk_reserve: t('the other nodes lack disk space'),
    no_quorum: t('there is no quorum'),
  };
  const blocked = t('Its replicas cannot be rebuilt: {0}.', reasons[reason] ?? reason);
  const states: Record<string, string> = {
    waiting: reason ? blocked : t('Healing starts in {0}.', span(seconds)),
    rebuilding: t('It counts as dead; replicas left to rebuild on other nodes: {0}.', count(replicas)),
    blocked,
    rebuilt: t('Its replicas have been rebuilt on other nodes. Remove it if it will not return.'),
  };
  return states[state] ?? '';
}

/** The alarms during which users are turned away although every slot has a leader. */
const INTERRUPTIONS = ['groups_unavailable', 'shard_unresponsive', 'writes_blocked', 'writes_paused', 'logins_paused', 'clients_paused'];

/** What offline nodes mean for users; nothing if the data does not decide that. */
export function describeService({ nodes, slots, tolerates, alarms = [] }: Overview): string | undefined {
  if (nodes.every(({ online }) => online)) return undefined;
  if (slots.led < slots.count) {
    const members = nodes.filter(({ healing }) => healing?.state !== 'rebuilt');
    const isMinority = 2 * members.filter(({ online }) => online).length <= members.length;
    return isMinority ? t('This node reaches at most half of the nodes. If it is cut off, the others may still be serving: check their managers.') : undefined;
  }
  const isInterrupted = alarms.some(({ kind, end }) => end === null && INTERRUPTIONS.includes(kind));
  return tolerates && !isInterrupted ? t('Users are still served by the other nodes: every slot has a leader and a quorum.') : undefined;
}

/** Risks that do not affect service now, and so are not part of the health summary. */
export function Risks({ overview: { nodes, relabelling } }: { overview: Overview }) {
  const ids = (has: (node: Overview['nodes'][number]) => unknown) => nodes.filter(has).map(({ id }) => id).join(', ');
  const [data, backups] = ['data', 'backups'].map((what) => ids(({ volatile }) => volatile?.includes(what)));
  const unlabelled = nodes.some(({ zone }) => zone) && ids(({ zone }) => !zone);
  const [held, late] = ['active', 'too_late'].map((state) => ids(({ hold }) => hold === state));
  const risks = [
    held && t('The upgrade is held: rollback is possible, and features that need a new format are off. Nodes with cluster.upgradeHold: {0}', held),
    late && t('The upgrade hold was set too late: the previous release cannot read the data. Nodes with cluster.upgradeHold: {0}', late),
    data && t('Data is outside every volume or in memory, and is lost when the container is recreated. Nodes: {0}', data),
    backups && t('Backups are outside every volume or in memory, and are lost when the container is recreated. Nodes: {0}', backups),
    unlabelled && t('Rebalancing is paused until these nodes have cluster.zone: {0}', unlabelled),
    relabelling && t('Rebalancing is paused for 10 minutes after a zone has changed.'),
  ];
  return (
    <>
      {nodes.map(({ id, differing }) => differing && (
        <p key={id} class="gaps">
          {t('Node {0} differs from other nodes in {1}.', id, differing.join(', '))}{' '}
          <a href={at('/cluster/config', { show: 'different' })}>{t('Compare settings')}</a>
        </p>
      ))}
      {risks.filter(Boolean).map((text) => <p key={text} class="gaps">{text}</p>)}
    </>
  );
}
