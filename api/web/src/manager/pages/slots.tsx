// The slots: who leads each, who holds it, and how to move it.

import { useMemo, useState } from 'preact/hooks';
import { useAsk } from '../ask';
import { count } from '../format';
import { nodes } from '../nodes';
import { at, param } from '../router';
import { ActButton } from '../ui/act';
import { Facts, NodeMark, Page, Panel, Part, State, Trouble } from '../ui/parts';
import { Replicas } from '../ui/replicas';
import type { Slot } from '../ui/slot-map';
import { type Column, Table } from '../ui/table';
import { t } from '../words';

const EVERY_MS = 5000;

function stateOf({ status, leader_id, health }: Slot) {
  if (!leader_id) return <State is="bad">{t('no leader')}</State>;
  if (health === 'unavailable') return <State is="bad">{t('stalled')}</State>;
  if (health === 'degraded') return <State is="busy">{t('degraded')}</State>;
  return status === 0 ? <State is="good">{t('normal')}</State> : <State is="busy">{status === 1 ? t('electing') : t('moving')}</State>;
}

const severity = ({ status, health }: Slot): number => (health === 'unavailable' ? 4 : health === 'degraded' ? 3 : status);

const replicasOf = ({ replicas, out_of_sync }: Slot) => (
  <span class="row-of">
    {replicas.map((id) => (out_of_sync?.includes(id) ? <State key={id} is="bad">{t('{0} out of sync', id)}</State> : <NodeMark key={id} id={id} />))}
  </span>
);

const columns = (): Column<Slot>[] => [
  { title: t('Slot'), width: 76, cell: ({ id }) => id, sort: ['id', ({ id }) => id] },
  { title: t('Leader'), width: 100, cell: ({ leader_id }) => <NodeMark id={leader_id} />, sort: ['leader', (slot) => slot.leader_id] },
  { title: t('State'), width: 110, cell: stateOf, sort: ['status', severity] },
  { title: t('Replicas'), from: 480, cell: replicasOf },
  { title: t('Log index'), width: 120, from: 560, isNumber: true, cell: ({ log_index }) => count(log_index), sort: ['log_index', (slot) => slot.log_index] },
  { title: t('Term'), width: 80, from: 720, isNumber: true, cell: ({ term }) => term },
];

/** Picks from which node to which one, then asks. */
function Migrate({ slot }: { slot: Slot }) {
  const others = nodes.value.filter((id) => id !== String(slot.leader_id));
  const [from, setFrom] = useState(String(slot.leader_id));
  const [picked, setTo] = useState('');
  // Nodes may be known later than the slot.
  const to = picked || (others[0] ?? '');
  const pick = (label: string, value: string, set: (id: string) => void, ids: string[]) => (
    <label class="filter">
      <span>{label}</span>
      <select value={value} onChange={(event) => set(event.currentTarget.value)}>{ids.map((id) => <option key={id}>{id}</option>)}</select>
    </label>
  );
  const isLead = slot.replicas.includes(Number(to));
  return (
    <div class="acts">
      {pick(t('From node'), from, setFrom, slot.replicas.map(String))}
      {pick(t('To node'), to, setTo, nodes.value.filter((id) => id !== from))}
      <ActButton act={{
        title: t('Move slot {0} from node {1} to node {2}', slot.id, from, to),
        verb: t('Move'),
        path: `/cluster/slots/${slot.id}/migrate`,
        body: { migrate_from: Number(from), migrate_to: Number(to) },
        right: 'slotMigrate',
        isGradual: true,
        isPlanned: true,
        effect: isLead ? t('Node {0} already has a replica and becomes the leader. Sends to this slot are briefly delayed.', to) : t('Node {0} receives a replica, then replaces node {1}.', to, from),
      }}>{t('Move …')}</ActButton>
    </div>
  );
}

function Details({ slot }: { slot: Slot }) {
  return (
    <Panel title={t('Slot {0}', slot.id)}>
      <Facts of={[
        [t('Leader'), <NodeMark id={slot.leader_id} />],
        [t('State'), stateOf(slot)],
        [t('Term'), slot.term],
        [t('Log index'), count(slot.log_index)],
      ]} />
      <Part title={t('Replicas')}><Replicas path={`/cluster/slots/${slot.id}/replicas`} /></Part>
      <Part title={t('Related pages')}>
        <p class="links"><a href={at('/cluster/log', { node_id: slot.leader_id, slot: slot.id, log_type: 2 })}>{t('Log')}</a></p>
      </Part>
      <Part title={t('Actions')}>
        <Migrate key={`${slot.id} ${slot.leader_id}`} slot={slot} />
        <div class="acts">
          <ActButton act={{
            title: t('Elect a new leader for slot {0}', slot.id),
            verb: t('Elect'),
            path: `/cluster/slots/${slot.id}/election`,
            right: 'slotElection',
            isGradual: true,
            isPlanned: true,
            effect: t('Another replica becomes the leader. Sends to this slot are briefly delayed.'),
          }}>{t('Elect new leader …')}</ActButton>
        </div>
      </Part>
    </Panel>
  );
}

export function SlotsPage() {
  const { data, problem, isBusy } = useAsk<{ data: Slot[] }>('/cluster/allslot', EVERY_MS);
  const rows = data?.data ?? [];
  const shown = useMemo(columns, [nodes.value]);
  const open = rows.find(({ id }) => String(id) === param('open'));
  return (
    <Page title={t('Slots')} note={t('Channels and users are partitioned into slots. Each slot has a leader and replicas.')}>
      <Trouble problem={problem} />
      <div class="split">
        <Table label={t('Slots')} columns={shown} rows={rows} keyOf={({ id }) => String(id)} opens scrolls isBusy={isBusy && !data} empty={t('No node responded.')} />
        {open && <Details key={open.id} slot={open} />}
      </div>
    </Page>
  );
}
