// The nodes, and what may be done with each.

import { useMemo } from 'preact/hooks';
import { useAsk } from '../ask';
import { duration, NONE } from '../format';
import { DRAINED, LEAVING } from '../nodes';
import { at, param } from '../router';
import { type Act, ActButton } from '../ui/act';
import { Facts, NodeMark, Page, Panel, Part, State, Trouble } from '../ui/parts';
import { type Column, Table } from '../ui/table';
import { t } from '../words';

type NodeInfo = {
  id: number;
  is_leader?: number;
  role?: number;
  term?: number;
  cluster_addr: string;
  zone?: string;
  api_server_addr?: string;
  online?: number;
  allow_vote?: number;
  slot_count?: number;
  slot_leader_count?: number;
  uptime?: string;
  app_version?: string;
  config_version?: number;
  status?: number;
};

const EVERY_MS = 5000;

/** What v2's routes say by a number. */
const joining = (status = 0): string => ['', t('join pending'), t('joining'), t('joined'), t('being removed'), t('drained')][status] ?? String(status);

const role = ({ is_leader, role }: NodeInfo): string => (is_leader ? t('leader') : role === 1 ? t('proxy') : t('replica'));

const columns = (): Column<NodeInfo>[] => [
  { title: t('Node'), width: 96, cell: ({ id }) => <NodeMark id={id} />, sort: ['id', ({ id }) => id] },
  { title: t('State'), width: 100, cell: ({ online }) => (online ? <State is="good">{t('online')}</State> : <State is="bad">{t('offline')}</State>) },
  { title: t('Membership'), width: 130, from: 640, cell: ({ status }) => joining(status) },
  { title: t('Role'), width: 90, from: 480, cell: role },
  { title: t('Leads'), width: 90, isNumber: true, cell: (node) => <>{node.slot_leader_count ?? 0}<span class="muted"> / {node.slot_count ?? 0}</span></>, sort: ['leads', (node) => node.slot_leader_count ?? 0] },
  { title: t('Uptime'), width: 110, from: 720, isNumber: true, cell: ({ uptime }) => duration(uptime ?? NONE) },
  { title: t('Version'), width: 150, from: 860, cell: ({ app_version }) => app_version ?? NONE },
  { title: t('Address'), from: 560, cell: ({ cluster_addr }) => cluster_addr },
];

/** What may be done with a node as it is now. */
function actsOn({ id, status }: NodeInfo): Act[] {
  const act = (path: string, words: Pick<Act, 'title' | 'verb' | 'effect' | 'isHarsh' | 'isGradual'>): Act => (
    { ...words, path: `/cluster/nodes/${id}/${path}`, right: 'nodeChange', isPlanned: true }
  );
  const keep = act('keep', {
    title: t('Cancel the removal of node {0}', id),
    verb: t('Keep node'),
    effect: t('The removal in progress will be cancelled.'),
  });
  if (status === LEAVING) return [keep];
  return [
    status === DRAINED
      ? act('resume', { title: t('Resume node {0}', id), verb: t('Resume') })
      : act('drain', {
        title: t('Drain node {0}', id),
        verb: t('Drain'),
        isGradual: true,
        effect: t('Drain a node before maintenance. It keeps its replicas. Its clients reconnect to other nodes when it stops.'),
      }),
    act('remove', {
      title: t('Remove node {0}', id),
      verb: t('Remove'),
      isHarsh: true,
      isGradual: true,
      effect: t('You can cancel the removal while it is in progress.'),
    }),
  ];
}

function Details({ node }: { node: NodeInfo }) {
  const { id } = node;
  return (
    <Panel title={<>{t('Node')} <NodeMark id={id} /></>}>
      <Facts of={[
        [t('State'), node.online ? t('online') : t('offline')],
        [t('Membership'), joining(node.status)],
        [t('Role'), role(node)],
        [t('Zone'), node.zone],
        [t('Slots'), t('leads {0} of {1}', node.slot_leader_count ?? 0, node.slot_count ?? 0)],
        [t('Uptime'), duration(node.uptime ?? '')],
        [t('Version'), node.app_version],
        [t('Cluster address'), node.cluster_addr],
        [t('API address'), node.api_server_addr],
        [t('Voter'), node.allow_vote ? t('yes') : t('no')],
        [t('Term'), node.term],
        [t('Configuration version'), node.config_version],
      ]} />
      <Part title={t('Related pages')}>
        <p class="links">
          <a href={at('/cluster/log', { node_id: id })}>{t('Log')}</a>
          <a href={at('/data/connection', { node_id: id })}>{t('Connections')}</a>
          <a href={at('/monitor/app', { node_id: id })}>{t('Charts')}</a>
        </p>
      </Part>
      <Part title={t('Actions')}>
        <p class="acts">{actsOn(node).map((act) => <ActButton key={act.path} act={act} />)}</p>
      </Part>
    </Panel>
  );
}

export function NodesPage() {
  const { data, problem, isBusy } = useAsk<{ data: NodeInfo[] }>('/cluster/nodes', EVERY_MS);
  const listed = data?.data ?? [];
  // Like WuKongIM, a single node omits its version from /cluster/nodes.
  const version = useAsk<{ version: string }>(listed.length === 1 ? '/manager/overview' : null, EVERY_MS).data?.version;
  const rows = version ? listed.map((node) => ({ ...node, app_version: version })) : listed;
  const shown = useMemo(columns, []);
  const open = rows.find(({ id }) => String(id) === param('open'));
  return (
    <Page title={t('Nodes')}>
      <Trouble problem={problem} />
      <div class="split">
        <Table label={t('Nodes')} columns={shown} rows={rows} keyOf={({ id }) => String(id)} opens scrolls isBusy={isBusy && !data} empty={t('No node responded.')} />
        {open && <Details node={open} />}
      </div>
    </Page>
  );
}
