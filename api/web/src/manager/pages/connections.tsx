// The connections of all nodes, each asked for its own, so that one that is away takes only its rows along.

import { useMemo, useState } from 'preact/hooks';
import { call, type Problem, withQuery } from '../api';
import { useRounds } from '../ask';
import { bytes, count, duration } from '../format';
import { nodes } from '../nodes';
import { param } from '../router';
import { type Act, ActButton } from '../ui/act';
import { explain, Facts, Gaps, NodeFilter, NodeMark, Page, Panel, Part, TextFilter, User } from '../ui/parts';
import { type Column, Table } from '../ui/table';
import { t } from '../words';

type Connection = {
  id: string | number;
  uid: string;
  ip: string;
  port: number;
  uptime: string;
  idle: string;
  in_msgs: number;
  out_msgs: number;
  in_packet_bytes: number;
  out_packet_bytes: number;
  device: string;
  device_id: string;
  version: number;
  /** The node that was asked. */
  node: string;
};

const EVERY_MS = 5000;
/** So many of each node are asked for at first; twice as many each time that somebody comes to their end. */
const FIRST = 1000;
/** A node gives no more at once. */
const PAGE_MAX = 10_000;
/** The share of its time that a node spends at most on answering one reader. */
const SHARE = 0.02;

/** v2 writes devices in Chinese: App(主). */
export const deviceName = (device: string): string => device.replace('(主)', ` ${t('(master)')}`).replace('(从)', '').replace('未知', t('unknown'));

const columns = (): Column<Connection>[] => [
  { title: t('User'), ids: ({ uid }) => [uid], cell: ({ uid }) => <User uid={uid} />, sort: ['uid', ({ uid }) => uid] },
  { title: t('Node'), width: 96, cell: ({ node }) => <NodeMark id={node} />, sort: ['node', ({ node }) => node] },
  { title: t('Device'), width: 110, from: 540, cell: ({ device }) => deviceName(device) },
  { title: t('Source'), width: 190, from: 760, cell: ({ ip, port }) => <span class="code">{ip}:{port}</span> },
  { title: t('Messages in'), width: 110, from: 640, isNumber: true, cell: ({ in_msgs }) => count(in_msgs), sort: ['inMsg', (one) => one.in_msgs] },
  { title: t('Messages out'), width: 116, from: 900, isNumber: true, cell: ({ out_msgs }) => count(out_msgs), sort: ['outMsg', (one) => one.out_msgs] },
  { title: t('Bytes in'), width: 96, from: 1060, isNumber: true, cell: (one) => bytes(one.in_packet_bytes), sort: ['inPacketBytes', (one) => one.in_packet_bytes] },
  { title: t('Bytes out'), width: 96, from: 1060, isNumber: true, cell: (one) => bytes(one.out_packet_bytes), sort: ['outPacketBytes', (one) => one.out_packet_bytes] },
  { title: t('Connected for'), width: 124, from: 420, isNumber: true, cell: ({ uptime }) => duration(uptime) },
  { title: t('Idle time'), width: 124, from: 980, isNumber: true, cell: ({ idle }) => duration(idle) },
];

const keyOf = ({ node, id }: Connection) => `${node}-${id}`;

function end(one: Connection, isKick: boolean): Act {
  return {
    title: isKick ? t('Kick {0} on node {1}', one.uid, one.node) : t('Close a connection of {0} on node {1}', one.uid, one.node),
    verb: isKick ? t('Kick') : t('Disconnect'),
    path: isKick ? '/conn/kick' : '/conn/remove',
    body: { uid: one.uid, conn_id: Number(one.id), node_id: Number(one.node) },
    right: isKick ? 'connKick' : 'connRemove',
    isPlanned: true,
    isHarsh: true,
    effect: isKick ? t('The client is notified that it was kicked and does not reconnect automatically.') : t('The connection is closed without a DISCONNECT packet. The client reconnects automatically.'),
  };
}

type Answers = {
  rows: Connection[];
  errors: { node_id: string; msg: string }[];
  total: number;
  /** Some node has more than it was asked for. */
  hasMore: boolean;
  /** For how many each was asked; 0: not yet. */
  limit: number;
};

/** Up to so many connections of a node, and how many sockets it has. */
async function ofNode(node: string, filter: { uid: string; sort: string }, limit: number, signal: AbortSignal): Promise<{ rows: Connection[]; total: number }> {
  const rows: Connection[] = [];
  for (;;) {
    const size = Math.min(PAGE_MAX, limit - rows.length);
    const path = withQuery('/connz', { node_id: node, ...filter, limit: size, offset: rows.length });
    const { connections, total } = await call<{ connections: Connection[] | null; total: number }>(path, { signal });
    const page = connections ?? [];
    rows.push(...page.map((one) => ({ ...one, node })));
    if (page.length < size || rows.length >= limit) return { rows, total };
  }
}

type NodeAnswer = { node: string; filter: string; limit: number; rows: Connection[]; total: number; problem?: Problem };

/** Polls these nodes. Each one's rows appear without waiting for the others. */
function useConnections(ids: string[], uid: string, sort: string, limit: number): Answers {
  const [byNode, setByNode] = useState<Record<string, NodeAnswer>>({});
  const filter = `${uid} ${sort}`;
  useRounds(async (signal) => {
    if (!ids.length) return 0;
    const begun = performance.now();
    await Promise.all(ids.map(async (node) => {
      const answer = await ofNode(node, { uid, sort }, limit, signal).catch((problem: Problem) => ({ rows: [], total: 0, problem }));
      if (!signal.aborted) setByNode((before) => ({ ...before, [node]: { ...answer, node, filter, limit } }));
    }));
    return Math.max(EVERY_MS, (performance.now() - begun) / SHARE);
  }, `${ids.join()} ${filter} ${limit}`);
  return useMemo(() => {
    const answers = ids.flatMap((node) => byNode[node] ?? []).filter((answer) => answer.filter === filter);
    return {
      rows: answers.flatMap(({ rows }) => rows),
      errors: answers.flatMap(({ node, problem }) => (problem ? { node_id: node, msg: explain(problem) } : [])),
      total: answers.reduce((sum, { total }) => sum + total, 0),
      hasMore: answers.some(({ rows }) => rows.length >= limit),
      limit: ids.length && answers.length === ids.length ? Math.min(...answers.map((answer) => answer.limit)) : 0,
    };
  }, [byNode, ids.join(), filter, limit]);
}

function Details({ one }: { one: Connection }) {
  return (
    <Panel title={<User uid={one.uid} />}>
      <Facts of={[
        [t('Node'), <NodeMark id={one.node} />],
        [t('Device'), deviceName(one.device)],
        [t('Device ID'), one.device_id],
        [t('Source'), `${one.ip}:${one.port}`],
        [t('Connected for'), duration(one.uptime)],
        [t('Idle time'), duration(one.idle)],
        [t('Messages in'), count(one.in_msgs)],
        [t('Messages out'), count(one.out_msgs)],
        [t('Bytes in'), bytes(one.in_packet_bytes)],
        [t('Bytes out'), bytes(one.out_packet_bytes)],
        [t('Protocol version'), one.version],
        [t('Connection ID'), one.id],
      ]} />
      <Part title={t('Actions')}>
        <p class="acts">
          <ActButton act={end(one, true)}>{t('Kick …')}</ActButton>
          <ActButton act={end(one, false)}>{t('Disconnect …')}</ActButton>
        </p>
      </Part>
    </Panel>
  );
}

export function ConnectionsPage() {
  const node = param('node_id');
  const [limit, setLimit] = useState(FIRST);
  const { rows, errors, total, hasMore, limit: loaded } = useConnections(node ? [node] : nodes.value, param('uid'), param('sort'), limit);
  const shown = useMemo(columns, [nodes.value]);
  const open = rows.find((row) => keyOf(row) === param('open'));
  const filters = (
    <>
      <TextFilter name="uid" label={t('User')} />
      <NodeFilter />
    </>
  );
  return (
    <Page title={t('Connections')} note={loaded > 0 && (rows.length < total ? t('{0} of {1}', count(rows.length), count(total)) : count(total))} filters={filters}>
      <Gaps errors={errors} />
      <div class="split">
        <Table label={t('Connections')} columns={shown} rows={rows} keyOf={keyOf} opens scrolls onEnd={() => hasMore && loaded === limit && setLimit(2 * limit)} isBusy={!loaded} isPartial={errors.length > 0} empty={t('No matching connections.')} />
        {open && <Details one={open} />}
      </div>
    </Page>
  );
}
