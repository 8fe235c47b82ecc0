// Tolerated failures, healing, differing settings, upgrade holds and volatile storage.

import { count, span } from '../format';
import type { Healing, Overview, Tolerance } from '../overview';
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
  const states: Record<string, string> = {
    waiting: t('Healing starts in {0}.', span(seconds)),
    rebuilding: t('It counts as dead; replicas left to rebuild on other nodes: {0}.', count(replicas)),
    blocked: t('Its replicas cannot be rebuilt: {0}.', reasons[reason] ?? reason),
    rebuilt: t('Its replicas have been rebuilt on other nodes. Remove it if it will not return.'),
  };
  return states[state] ?? '';
}

/** Risks that do not affect service now, and so are not part of the health summary. */
export function Risks({ overview: { nodes, relabelling } }: { overview: Overview }) {
  const ids = (has: (node: Overview['nodes'][number]) => unknown) => nodes.filter(has).map(({ id }) => id).join(', ');
  const [data, backups] = ['data', 'backups'].map((what) => ids(({ volatile }) => volatile?.includes(what)));
  const unlabelled = nodes.some(({ zone }) => zone) && ids(({ zone }) => !zone);
  const [held, late] = ['active', 'too_late'].map((state) => ids(({ hold }) => hold === state));
  const risks = [
    ...nodes.map(({ id, differing }) => differing && t('Node {0} differs from other nodes in {1}.', id, differing.join(', '))),
    held && t('The upgrade is held: rollback is possible, and features that need a new format are off. Nodes with cluster.upgradeHold: {0}', held),
    late && t('The upgrade hold was set too late: the previous release cannot read the data. Nodes with cluster.upgradeHold: {0}', late),
    data && t('Data is outside every volume or in memory, and is lost when the container is recreated. Nodes: {0}', data),
    backups && t('Backups are outside every volume or in memory, and are lost when the container is recreated. Nodes: {0}', backups),
    unlabelled && t('Rebalancing is paused until these nodes have cluster.zone: {0}', unlabelled),
    relabelling && t('Rebalancing is paused for 10 minutes after a zone has changed.'),
  ];
  return <>{risks.filter(Boolean).map((text) => <p key={text} class="gaps">{text}</p>)}</>;
}
