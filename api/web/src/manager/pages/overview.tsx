// The first page: what an operator asks, answered by the nodes themselves.

import type { ComponentChildren } from 'preact';
import { isGuest } from '../api';
import { useAsk } from '../ask';
import { type Hot, type NodeRow, type Overloaded, type Overview, type Throttled, useOverview } from '../overview';
import { bytes, count, microseconds, moment, NONE, percent, span } from '../format';
import { DRAINED, LEAVING } from '../nodes';
import { at } from '../router';
import { ConfigAdvice } from '../ui/advice';
import { Alarms, describeAlarm } from '../ui/alarms';
import { Audited } from '../ui/audit';
import { Spark, type Samples } from '../ui/chart';
import { LoginCommand } from '../ui/guest';
import { Empty, explain, Gaps, NodeMark, Page, State, User } from '../ui/parts';
import { whyNot } from '../ui/plan';
import { describeHealing, describeService, describeTolerance, Risks } from '../ui/resilience';
import { SlotMap } from '../ui/slot-map';
import { type Column, Table } from '../ui/table';
import { t } from '../words';

const EVERY_MS = 5000;
/** A disk is worth a word when it is full within so many seconds, or has less than this share free. */
const FULL_SOON_S = 7 * 86_400;
const FREE_MIN = 0.1;

type Finding = { is: 'bad' | 'busy'; text: ComponentChildren };
/** The IDs of the nodes that an operator has drained, or is removing. */
type Maintenance = { drained: string[]; leaving: string[] };

function useMaintenance(): Maintenance {
  const members = useAsk<{ data: { id: number; status: number }[] }>('/cluster/simpleNodes', EVERY_MS).data?.data ?? [];
  const having = (wanted: number) => members.filter(({ status }) => status === wanted).map(({ id }) => String(id));
  return { drained: having(DRAINED), leaving: having(LEAVING) };
}

/** What is not as it should be, the worst first. */
function findings({ slots, nodes, tolerates, throttled, overloaded = [], alarms = [] }: Overview, { drained, leaving }: Maintenance): Finding[] {
  const found: Finding[] = [];
  const add = (is: Finding['is'], text: ComponentChildren) => found.push({ is, text });
  const unled = slots.count - slots.led;
  if (unled > 0) add('bad', t('{0} of {1} slots have no leader: their channels and users are unavailable.', unled, slots.count));
  for (const { id, since, healing } of nodes.filter((node) => !node.online)) {
    const text = since ? t('Node {0} has been offline since {1}.', id, moment(since)) : t('Node {0} is offline.', id);
    add(healing?.state === 'rebuilt' ? 'busy' : 'bad', <>{text} {healing && <span class="muted">{describeHealing(healing)}</span>}</>);
  }
  const thin = slots.led - slots.replicated;
  if (thin > 0) add(unled > 0 ? 'bad' : 'busy', t('{0} of {1} slots are under-replicated.', thin, slots.count));
  for (const { id, lag_entries, lag_since } of nodes.filter((node) => node.online && node.lag_since)) {
    add('busy', t('Node {0} is {1} entries behind and has been lagging since {2}.', id, count(lag_entries), moment(lag_since)));
  }
  for (const { id, disk } of nodes) {
    if (!disk?.size) continue;
    if (disk.full_in_s !== null && disk.full_in_s < FULL_SOON_S) add('bad', t('The disk of node {0} will be full in {1}.', id, span(disk.full_in_s)));
    else if (disk.free / disk.size < FREE_MIN) add('busy', t('Node {0} has {1} of disk space left.', id, bytes(disk.free)));
  }
  for (const { node_id, wait_ms } of overloaded) {
    add('busy', t('Node {0} is overloaded: sends of busy connections wait {1} or are rejected.', node_id, microseconds(wait_ms * 1000)));
  }
  if (throttled?.[0]) add('busy', t('Channel {0} is throttled: its senders are slowed or rejected.', throttled[0].channel_id));
  if (slots.moving > 0) add('busy', t('{0} slots are moving.', slots.moving));
  for (const id of leaving) add('busy', t('Node {0} is being removed.', id));
  for (const id of drained) add('busy', t('Node {0} is drained: until it is resumed, it receives no leadership and is not healed.', id));
  // The alarms are listed below, so one is repeated only if the summary would otherwise understate it.
  const alarm = alarms.find(({ end }) => end === null);
  if (alarm && !found.some(({ is }) => is === 'bad' || !alarm.critical)) {
    found.unshift({ is: alarm.critical ? 'bad' : 'busy', text: describeAlarm(alarm)[0] });
  }
  if (!found.length && nodes.length > 1 && tolerates?.nodes === 0) add('busy', t('All {0} slots have a leader, but the cluster tolerates no node failure.', slots.count));
  return found;
}

/** What is good to know when all is well. */
function comfort(nodes: NodeRow[]): string {
  if (nodes.length === 1) return t('This is a single-node cluster: its data is not replicated.');
  // A node can be online and still not answer in time.
  const answered = nodes.filter(({ version }) => version !== undefined).length;
  if (answered < nodes.length) return t('{0} of {1} nodes are responding.', answered, nodes.length);
  const isTold = nodes.every(({ lag_entries }) => lag_entries !== null);
  return isTold ? t('{0} nodes are responding and none is lagging.', nodes.length) : t('{0} nodes are responding.', nodes.length);
}

function Verdict({ overview, maintenance }: { overview: Overview; maintenance: Maintenance }) {
  const found = findings(overview, maintenance);
  const service = describeService(overview);
  const worst = found.some(({ is }) => is === 'bad') ? 'bad' : found.length ? 'busy' : 'good';
  const { count } = overview.slots;
  const healthy = overview.nodes.length === 1 ? t('All {0} slots have a leader.', count) : t('All {0} slots have a leader and are fully replicated.', count);
  return (
    <section class={`verdict ${worst}`} aria-live="polite">
      <h1>{found[0]?.text ?? healthy}</h1>
      {service && <p><strong>{service}</strong></p>}
      {found.length > 1 && <ul>{found.slice(1).map(({ text }, place) => <li key={place}>{text}</li>)}</ul>}
      {found.length === 0 && <p>{comfort(overview.nodes)}</p>}
      {overview.tolerates && overview.nodes.length > 1 && <p>{describeTolerance(overview.tolerates)}</p>}
    </section>
  );
}

/** Adds up what the nodes have, or takes the worst of them. */
function joined(samples: Samples | undefined, name: string, join: (values: number[]) => number): (number | null)[] {
  const series = samples?.series.filter((one) => one.name === name) ?? [];
  return Array.from({ length: samples?.count ?? 0 }, (_, place) => {
    const values = series.map(({ values }) => values[place]).filter((value) => typeof value === 'number');
    return values.length ? join(values) : null;
  });
}

const sum = (values: number[]) => values.reduce((all, value) => all + value, 0);
const worst = (values: number[]) => Math.max(...values);
/** What there is: of a node that is away, nothing. */
const told = (values: unknown[]) => values.filter((value) => typeof value === 'number');

function Figures({ nodes }: { nodes: NodeRow[] }) {
  const { data: samples } = useAsk<Samples>('/manager/samples?range=300&names=users,connections,sends,ack_p99_us', EVERY_MS);
  const total = (pick: (node: NodeRow) => unknown) => {
    const values = told(nodes.map(pick));
    return values.length ? sum(values) : null;
  };
  const slowest = (pick: (node: NodeRow) => unknown) => {
    const values = told(nodes.map(pick));
    return values.length ? worst(values) : null;
  };
  const figures: [string, string, string, (number | null)[], string][] = [
    [t('Users online'), count(total((node) => node.users)), '', joined(samples, 'users', sum), at('/data/connection')],
    [t('Connections'), count(total((node) => node.connections)), '', joined(samples, 'connections', sum), at('/data/connection')],
    [t('Sends per second'), count(total((node) => node.sends_per_s)), '', joined(samples, 'sends', sum), at('/monitor/app')],
    [t('Ack latency'), microseconds(slowest((node) => node.ack_p99_us)), `p99 · p50 ${microseconds(slowest((node) => node.ack_p50_us))}`, joined(samples, 'ack_p99_us', worst), at('/monitor/cluster')],
  ];
  return (
    <section class="figures" aria-label={t('Now')}>
      {figures.map(([name, value, note, line, address]) => (
        <a key={name} href={address}>
          <span>{name}</span>
          <strong>{value}</strong>
          <small>{note || (samples ? t('last 5 min') : '')}</small>
          <Spark values={line} />
        </a>
      ))}
    </section>
  );
}

function Disk({ disk }: { disk: NodeRow['disk'] }) {
  if (!disk?.size) return <>{NONE}</>;
  const used = 1 - disk.free / disk.size;
  const text = disk.full_in_s === null ? t('{0} free', bytes(disk.free)) : t('full in {0}', span(disk.full_in_s));
  return (
    <span class="disk" title={t('{0} of {1} free, {2} used by this node', bytes(disk.free), bytes(disk.size), bytes(disk.used))}>
      <meter value={used} max={1} high={1 - FREE_MIN} optimum={0} />
      {text}
    </span>
  );
}

function stateOf({ id, online, since }: NodeRow, { drained, leaving }: Maintenance) {
  if (!online) return <State is="bad">{since ? t('offline {0}', moment(since)) : t('offline')}</State>;
  if (leaving.includes(id)) return <State is="busy">{t('being removed')}</State>;
  return drained.includes(id) ? <State is="busy">{t('drained')}</State> : <State is="good">{t('online')}</State>;
}

const columns = (hasZones: boolean, maintenance: Maintenance): Column<NodeRow>[] => [
  { title: t('Node'), width: 92, cell: ({ id }) => <a href={at('/cluster/nodes', { open: id })}><NodeMark id={id} /></a> },
  { title: t('State'), width: 128, cell: (node) => stateOf(node, maintenance) },
  ...(hasZones ? [{ title: t('Zone'), width: 130, from: 660, cell: ({ zone }: NodeRow) => zone ?? NONE }] : []),
  { title: t('Leads'), width: 84, from: 620, isNumber: true, cell: ({ leads, replicas }) => (leads === undefined ? NONE : <>{leads}<span class="muted"> / {replicas}</span></>) },
  { title: t('Lag'), width: 76, from: 940, isNumber: true, cell: ({ online, lag_entries }) => (online ? count(lag_entries) : NONE) },
  { title: t('Connections'), width: 100, from: 720, isNumber: true, cell: ({ connections }) => count(connections) },
  { title: t('Sends/s'), width: 80, from: 800, isNumber: true, cell: ({ sends_per_s }) => count(sends_per_s) },
  { title: 'p50', width: 78, from: 1340, isNumber: true, cell: ({ ack_p50_us }) => microseconds(ack_p50_us) },
  { title: 'p99', width: 78, from: 1000, isNumber: true, cell: ({ ack_p99_us }) => microseconds(ack_p99_us) },
  { title: t('CPU'), width: 70, from: 1100, isNumber: true, cell: ({ cpu_percent }) => percent(cpu_percent) },
  { title: t('Memory'), width: 86, from: 1240, isNumber: true, cell: ({ memory }) => bytes(memory) },
  { title: t('Disk'), width: 164, from: 520, cell: ({ disk }) => <Disk disk={disk} /> },
  { title: t('Safe to stop?'), cell: ({ online, stop }) => (!online || !stop ? NONE : stop.safe ? <State is="good">{t('yes')}</State> : <State is="busy">{`${t('no')}: ${stop.reasons.map(whyNot).join(', ')}`}</State>) },
];

function channelLink(channel_id: string, channel_type: number) {
  return <a href={at('/data/channel', { channel_id, channel_type, open: `${channel_type}/${channel_id}` })}>{channel_id}</a>;
}

function ThrottledChannels({ channels }: { channels: Throttled[] }) {
  return (
    <section class="block">
      <h2>{t('Throttled channels')}</h2>
      <ol class="throttled">
        {channels.map(({ channel_id, channel_type, backlog_age_ms, node_id }) => (
          <li key={`${node_id} ${channel_type} ${channel_id}`}>
            {channelLink(channel_id, channel_type)}
            <span class="muted">{t('delivery backlog of {0} on node {1}', microseconds(backlog_age_ms * 1000), node_id)}</span>
          </li>
        ))}
      </ol>
    </section>
  );
}

function BusiestSenders({ overloaded }: { overloaded: Overloaded[] }) {
  return (
    <section class="block">
      <h2>{t('Busiest senders')}</h2>
      <ol class="throttled">
        {overloaded.map(({ node_id, busy_connections, users }) => (
          <li key={node_id}>
            {users.map((uid) => <User key={uid} uid={uid} />)}
            <span class="muted">{t('of {0} busy connections on node {1}', count(busy_connections), node_id)}</span>
          </li>
        ))}
      </ol>
    </section>
  );
}

function Hottest({ hot, hasGaps }: { hot: Hot[]; hasGaps: boolean }) {
  const most = Math.max(...hot.map(({ messages_per_s }) => messages_per_s), 0.001);
  return (
    <section class="block">
      <h2>{t('Busiest channels')}</h2>
      {hot.length === 0 && <Empty isPartial={hasGaps}>{t('No busy channels.')}</Empty>}
      <ol class="hot">
        {hot.map(({ channel_id, channel_type, messages_per_s }) => (
          <li key={`${channel_type} ${channel_id}`}>
            {channelLink(channel_id, channel_type)}
            <span class="share" aria-hidden="true"><i style={{ width: `${(messages_per_s / most) * 100}%` }} /></span>
            <span class="number">{count(messages_per_s)}/s</span>
          </li>
        ))}
      </ol>
    </section>
  );
}

export function OverviewPage() {
  const { data: latest, problem } = useOverview();
  // An earlier response says nothing about the cluster's health now.
  const data = problem ? undefined : latest;
  const maintenance = useMaintenance();
  // That a node is away stands above already; why one that is reached does not answer, only here.
  const isAway = (error: unknown) => data?.nodes.some(({ id, online }) => !online && id === (error as { node_id?: string }).node_id);
  const hasZones = !!data?.nodes.some(({ zone }) => zone);
  const hasGaps = !!data?.errors.length;
  const senders = data?.overloaded?.filter(({ users }) => users.length > 0) ?? [];
  return (
    <Page title={t('Overview')}>
      <div class="flow overview">
        {problem && (
          <section class="verdict bad" role="alert">
            <h1>{t('The state of the cluster is unknown.')}</h1>
            <p>{explain(problem)} {t('Retrying.')}</p>
          </section>
        )}
        {!data && !problem && <Empty isBusy />}
        {data?.removed && <section class="verdict bad" role="alert"><h1>{t('This node was removed from the cluster. Stop it, or start it on an empty directory to join again.')}</h1></section>}
        {data && !data.removed && (
          <>
            <Verdict overview={data} maintenance={maintenance} />
            <Risks overview={data} />
            <Gaps errors={data.errors.filter((error) => !isAway(error))} />
            {data.alarms && <Alarms alarms={data.alarms} now={data.time} isPartial={hasGaps} />}
            {!!data.throttled?.length && <ThrottledChannels channels={data.throttled} />}
            {senders.length > 0 && <BusiestSenders overloaded={senders} />}
            <Figures nodes={data.nodes} />
            <section class="block">
              <h2>{t('Nodes')}</h2>
              <Table label={t('Nodes')} columns={columns(hasZones, maintenance)} rows={data.nodes} keyOf={({ id }) => id} empty="" />
            </section>
            {isGuest.value && <LoginCommand />}
            {!isGuest.value && <div class="columns">
              {data.advice && <ConfigAdvice advice={data.advice} isPartial={hasGaps} />}
              <Hottest hot={data.hot} hasGaps={hasGaps} />
              <section class="block">
                <h2>{t('Recent admin actions')}</h2>
                <Audited rows={data.changes} />
                <p><a href={at('/audit')}>{t('Full audit log')}</a></p>
              </section>
            </div>}
            <SlotMap />
          </>
        )}
      </div>
    </Page>
  );
}
