// Load tests: testers, what each is to do, and how the cluster bears it.

import { useMemo, useState } from 'preact/hooks';
import { call, type Problem } from '../api';
import { useAsk, useRounds } from '../ask';
import { bytes, count, duration, microseconds } from '../format';
import { param } from '../router';
import { ActButton } from '../ui/act';
import { Spark } from '../ui/chart';
import { Facts, Page, Panel, Part, State, Trouble } from '../ui/parts';
import { type Column, Table } from '../ui/table';
import { localName, said } from '../server-text';
import { t } from '../words';

/** Rates are messages a minute, of each group or pair. */
type Groups = { count: number; type: number; subscriber: { count: number; online: number }; msg_rate: number };
type Task = { online: number; channels: Groups[]; p2p: { count: number; msg_rate: number } };
type Template = { name: string; task: Task };
type Tester = { no: string; addr: string; desc: string; cpu_percent_desc: string; memory_percent_desc: string; status: number };
type Report = {
  online: number;
  offline: number;
  send: number;
  send_rate: number;
  send_success: number;
  send_err: number;
  send_bytes_rate: number;
  send_avg_latency: number;
  send_max_latency: number;
  /** v2's testers do not tell it. */
  send_p99_latency?: number;
  recv: number;
  expect_recv: number;
  recv_rate: number;
  recv_avg_latency: number;
  recv_max_latency: number;
  recv_p99_latency?: number;
  task_duration_desc: string;
};

const RIGHT = 'stress';
const RUNS = 2;
const LIST_MS = 4000;
const REPORT_MS = 1000;
/** Reports that the line shows. */
const SEEN_MAX = 120;

const stateOf = ({ status }: Tester) => {
  if (status === RUNS) return <State is="busy">{t('testing')}</State>;
  return status === 1 ? <State is="good">{t('ready')}</State> : <State is="bad">{t('failing')}</State>;
};

const columns = (): Column<Tester>[] => [
  { title: t('Tester'), cell: ({ no }) => no },
  { title: t('Address'), from: 640, cell: ({ addr }) => <span class="code">{addr}</span> },
  { title: t('State'), width: 130, cell: stateOf },
  { title: t('CPU'), width: 80, from: 480, isNumber: true, cell: (one) => one.cpu_percent_desc },
  { title: t('Memory'), width: 90, from: 560, isNumber: true, cell: (one) => one.memory_percent_desc },
];

const perSecond = ({ channels, p2p }: Task) => [...channels, p2p].reduce((sum, chats) => sum + (chats.count * chats.msg_rate) / 60, 0);

function Amount({ label, value, set }: { label: string; value: number; set: (value: number) => void }) {
  return (
    <label>
      <span>{label}</span>
      <input type="number" min="0" value={value} onInput={(event) => set(Math.max(0, Math.round(event.currentTarget.valueAsNumber || 0)))} />
    </label>
  );
}

const NO_GROUPS: Groups = { count: 1, type: 2, subscriber: { count: 100, online: 50 }, msg_rate: 60 };

function TaskForm({ task, set }: { task: Task; set: (task: Task) => void }) {
  const { data: templates } = useAsk<Template[]>('/stress/templates');
  const change = (place: number, groups: Groups) => set({ ...task, channels: task.channels.with(place, groups) });
  const pick = (name: string) => {
    const found = templates?.find((template) => template.name === name)?.task;
    if (found) set(found);
  };
  return (
    <div class="task">
      <label>
        <span>{t('Template')}</span>
        <select onChange={(event) => pick(event.currentTarget.value)}>
          <option value="">{t('custom')}</option>
          {templates?.map(({ name }) => <option key={name} value={name}>{localName(name)}</option>)}
        </select>
      </label>
      <Amount label={t('Simulated users')} value={task.online} set={(online) => set({ ...task, online })} />
      <fieldset>
        <legend>{t('One-to-one chats')}</legend>
        <Amount label={t('Pairs')} value={task.p2p.count} set={(count) => set({ ...task, p2p: { ...task.p2p, count } })} />
        <Amount label={t('Messages per minute, each')} value={task.p2p.msg_rate} set={(msg_rate) => set({ ...task, p2p: { ...task.p2p, msg_rate } })} />
      </fieldset>
      {task.channels.map((groups, place) => (
        <fieldset key={place}>
          <legend>{t('Groups')}</legend>
          <Amount label={t('Groups')} value={groups.count} set={(count) => change(place, { ...groups, count })} />
          <Amount label={t('Members per group')} value={groups.subscriber.count} set={(count) => change(place, { ...groups, subscriber: { ...groups.subscriber, count } })} />
          <Amount label={t('Members online')} value={groups.subscriber.online} set={(online) => change(place, { ...groups, subscriber: { ...groups.subscriber, online } })} />
          <Amount label={t('Messages per minute, each')} value={groups.msg_rate} set={(msg_rate) => change(place, { ...groups, msg_rate })} />
          <button type="button" class="quiet" onClick={() => set({ ...task, channels: task.channels.toSpliced(place, 1) })}>{t('Remove groups')}</button>
        </fieldset>
      ))}
      <button type="button" onClick={() => set({ ...task, channels: [...task.channels, NO_GROUPS] })}>{t('Add groups')}</button>
    </div>
  );
}

/** Mean, slowest of a hundred, slowest. */
const latency = (mean: number, p99: number | undefined, max: number): string => (
  [[t('mean'), mean], ['p99', p99], [t('max'), max]].filter(([, ms]) => ms !== undefined).map(([name, ms]) => `${name} ${microseconds(Number(ms) * 1000)}`).join(', ')
);

function Figures({ no, runs }: { no: string; runs: boolean }) {
  const [reports, setReports] = useState<Report[]>([]);
  const [problem, setProblem] = useState<Problem>();
  useRounds(async (signal) => {
    try {
      const report = await call<Report>('/stress/report', { body: { no }, signal });
      setReports((before) => [...before, report].slice(-SEEN_MAX));
      setProblem(undefined);
    } catch (error) {
      if (!signal.aborted) setProblem(error as Problem);
    }
    return runs ? REPORT_MS : 0;
  }, `${no} ${runs}`);
  const last = reports.at(-1);
  if (!last?.task_duration_desc) return <Trouble problem={problem} />;
  return (
    <Part title={runs ? t('Current test') : t('Last test')}>
      <Trouble problem={problem} />
      <Spark values={reports.map(({ send_rate }) => send_rate)} />
      <Facts of={[
        [t('Duration'), duration(last.task_duration_desc)],
        [t('Simulated users'), t('{0} of {1}', count(last.online), count(last.online + last.offline))],
        [t('Messages sent'), `${count(last.send_rate)}/s, ${bytes(last.send_bytes_rate)}/s; ${count(last.send)}`],
        [t('Acknowledged'), count(last.send_success)],
        [t('Rejected'), count(last.send_err)],
        [t('Ack latency'), latency(last.send_avg_latency, last.send_p99_latency, last.send_max_latency)],
        [t('Delivered'), `${count(last.recv_rate)}/s; ${t('{0} of {1}', count(last.recv), count(last.expect_recv))}`],
        [t('Delivery latency'), latency(last.recv_avg_latency, last.recv_p99_latency, last.recv_max_latency)],
      ]} />
    </Part>
  );
}

function Details({ one }: { one: Tester }) {
  const [task, setTask] = useState<Task>({ online: 100, channels: [], p2p: { count: 50, msg_rate: 60 } });
  const { no, addr, status } = one;
  const runs = status === RUNS;
  const rate = count(perSecond(task));
  return (
    <Panel title={no}>
      <Facts of={[[t('Address'), addr], [t('State'), stateOf(one)], [status === 3 ? t('Reason') : t('Machine'), said(one.desc)]]} />
      <Figures no={no} runs={runs} />
      {runs ? (
        <p class="acts">
          <ActButton act={{ title: t('Stop the load test on {0}', no), verb: t('Stop'), path: '/stress/stop', body: { no }, right: RIGHT, isPlanned: true }} />
        </p>
      ) : (
        <Part title={t('New test')}>
          <TaskForm task={task} set={setTask} />
          <p class="acts">
            <ActButton isOff={!task.online} act={{
              title: t('Start a load test from {0}', no),
              verb: t('Start'),
              path: '/stress/start',
              body: { no, ...task },
              right: RIGHT,
              effect: t('{0} simulated users will connect and send {1} messages per second. The messages are stored permanently, and real users may see higher latency.', count(task.online), rate),
              isPlanned: true,
              isHarsh: true,
            }} />
            <ActButton act={{ title: t('Delete tester {0}', no), verb: t('Delete'), path: '/stress/remove', body: { no }, right: RIGHT, isPlanned: true }} />
          </p>
        </Part>
      )}
    </Panel>
  );
}

/** How to come to testers, for whoever has none. */
const Help = ({ isOn }: { isOn: boolean }) => (
  <div class="flow prose">
    {!isOn && <p>{t('Load testing is disabled. To enable it, set stress and stressTesters on every node:')}</p>}
    {!isOn && <pre>WK_STRESS=true{'\n'}WK_STRESSTESTERS=http://10.0.0.9:9466</pre>}
    <p>{t('Run a tester on a separate machine (10.0.0.9 in this example). It only targets the server given on its command line:')}</p>
    <pre>jindou bench tester --listen 10.0.0.9:9466 --http http://HOST:5001 --target tcp://HOST:5100</pre>
    <p>{t('From the command line: jindou bench send --help')}</p>
  </div>
);

function Testers() {
  const { data, problem, isBusy } = useAsk<Tester[]>('/stress/infoList', LIST_MS);
  const [addr, setAddr] = useState('');
  const shown = useMemo(columns, []);
  const open = data?.find(({ no }) => no === param('open'));
  const filters = (
    <>
      <label class="filter wide">
        <span>{t('Address')}</span>
        <input type="url" placeholder="http://10.0.0.9:9466" value={addr} spellcheck={false} onInput={(event) => setAddr(event.currentTarget.value.trim())} />
      </label>
      <ActButton isOff={!addr} act={{ title: t('Add the tester at {0}', addr), verb: t('Add'), path: '/stress/add', body: { addr }, right: RIGHT, isPlanned: true, onDone: () => setAddr('') }} />
    </>
  );
  return (
    <Page title={t('Load test')} filters={filters}>
      <Trouble problem={problem} />
      {data?.length === 0 ? <Help isOn /> : (
        <div class="split">
          <Table label={t('Testers')} columns={shown} rows={data ?? []} keyOf={({ no }) => no} opens scrolls isBusy={isBusy && !data} empty="" />
          {open && <Details key={open.no} one={open} />}
        </div>
      )}
    </Page>
  );
}

export function StressPage() {
  const { data, problem } = useAsk<{ stress_on: number }>('/varz/setting');
  if (data?.stress_on) return <Testers />;
  return (
    <Page title={t('Load test')}>
      <Trouble problem={problem} />
      {data && <Help isOn={false} />}
    </Page>
  );
}
