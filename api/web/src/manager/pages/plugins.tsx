// The plugins of all nodes: how each is, what it writes, how it is set, and new ones.

import type { TargetedInputEvent } from 'preact';
import { useLayoutEffect, useMemo, useRef, useState } from 'preact/hooks';
import { may, withQuery } from '../api';
import { isPartial, useAsk } from '../ask';
import { bytes, count, fullMoment, moment } from '../format';
import { at, param } from '../router';
import { ActButton } from '../ui/act';
import { Facts, Gaps, NodeFilter, NodeMark, Page, Panel, Part, State, Trouble } from '../ui/parts';
import { type Column, Table } from '../ui/table';
import { said } from '../server-text';
import { t } from '../words';

type Plugin = {
  node_id: number;
  no: string;
  name: string;
  methods: string[] | null;
  version: string;
  priority: number;
  is_ai?: number;
  status: number;
  restarts: number;
  last_error?: string;
  /** Not there: it does not run. */
  started_at?: string;
  config_template?: { fields: { name: string; type: string; label: string }[] };
  config?: Record<string, unknown>;
};
export type Plugins = { data: Plugin[]; errors: unknown[]; upload_size_max: number };
type Line = { sequence: number; stream: string; timestamp: number; message: string };
type Installed = { file: string; nodes: number[]; errors: { node_id: string; msg: string }[] };

const EVERY_MS = 4000;
const LINES_MS = 2000;
const LINES = 300;

const stateOf = ({ status, started_at, last_error }: Plugin) => {
  if (status === 1) return <State is="good">{t('running')}</State>;
  if (started_at && !last_error) return <State is="busy">{t('starting')}</State>;
  return last_error ? <State is="bad">{t('failing')}</State> : <State is="off">{t('stopped')}</State>;
};

const columns = (): Column<Plugin>[] => [
  { title: t('Plugin'), cell: ({ no }) => no },
  { title: t('Node'), width: 96, cell: ({ node_id }) => <NodeMark id={node_id} /> },
  { title: t('State'), width: 100, cell: stateOf },
  { title: t('Restarts'), width: 90, from: 480, isNumber: true, cell: ({ restarts }) => count(restarts) },
  { title: t('Last error'), from: 640, cell: ({ last_error }) => <span title={last_error}>{last_error}</span> },
  { title: t('Version'), width: 100, from: 860, cell: ({ version }) => version },
];

/** The last lines that it has written. The newest stay in sight unless somebody reads older ones. */
function Output({ path }: { path: string }) {
  const { data, problem } = useAsk<{ entries: Line[] }>(path, LINES_MS);
  const box = useRef<HTMLPreElement>(null);
  const isAtEnd = useRef(true);
  const lines = data?.entries ?? [];
  useLayoutEffect(() => {
    if (box.current && isAtEnd.current) box.current.scrollTop = box.current.scrollHeight;
  }, [lines.at(-1)?.sequence]);
  const onScroll = ({ currentTarget: { scrollTop, scrollHeight, clientHeight } }: { currentTarget: HTMLPreElement }) => {
    isAtEnd.current = scrollTop + clientHeight > scrollHeight - 24;
  };
  return (
    <Part title={t('Output')}>
      <Trouble problem={problem} />
      {lines.length > 0 ? (
        <pre ref={box} class="output" role="log" aria-label={t('Output')} tabIndex={0} onScroll={onScroll}>
          {lines.map(({ sequence, stream, timestamp, message }) => (
            <span key={sequence} class={stream} title={fullMoment(timestamp)}><time>{moment(timestamp)}</time> {message}{'\n'}</span>
          ))}
        </pre>
      ) : data && <p class="empty">{t('Nothing yet.')}</p>}
    </Part>
  );
}

/** The field for a setting of this kind. An emptied one is taken away. */
function Field({ type, value, set }: { type: string; value: unknown; set: (value: unknown) => void }) {
  const text = value === null || value === undefined ? '' : String(value);
  const write = (event: TargetedInputEvent<HTMLInputElement>) => set(event.currentTarget.value || null);
  switch (type) {
    case 'bool':
      return <input type="checkbox" checked={value === true} onChange={(event) => set(event.currentTarget.checked)} />;
    case 'number':
      return <input type="number" step="any" value={text} onInput={({ currentTarget: { valueAsNumber } }) => set(Number.isNaN(valueAsNumber) ? null : valueAsNumber)} />;
    case 'secret':
      return <input type="password" autocomplete="new-password" value={text} onInput={write} />;
    default:
      return <input type="text" autocomplete="off" spellcheck={false} value={text} onInput={write} />;
  }
}

function Settings({ plugin: { no, node_id, config, config_template } }: { plugin: Plugin }) {
  // Only what somebody has changed is sent: the rest stays as it is.
  const [changes, change] = useState<Record<string, unknown>>({});
  const shown = { ...config, ...changes };
  return (
    <Part title={t('Settings')}>
      <div class="task">
        {config_template?.fields.map(({ name, type, label }) => (
          <label key={name}>
            <span>{label || name}</span>
            <Field type={type} value={shown[name]} set={(value) => change((before) => ({ ...before, [name]: value }))} />
          </label>
        ))}
      </div>
      <p class="acts">
        <ActButton isOff={!Object.keys(changes).length} act={{
          title: t('Configure {0} on node {1}', no, node_id),
          verb: t('Save'),
          path: `/pluginconfig/${encodeURIComponent(no)}`,
          body: { node_id, config: changes },
          right: 'pluginConfigUpdate',
          isPlanned: true,
          onDone: () => change({}),
        }} />
      </p>
    </Part>
  );
}

function Details({ plugin }: { plugin: Plugin }) {
  const { no, node_id, name, methods, started_at, last_error } = plugin;
  const started = started_at ? Date.parse(started_at) : 0;
  const act = { body: { plugin_no: no, node_id }, isPlanned: true };
  return (
    <Panel title={no}>
      <Facts of={[
        [t('Node'), <NodeMark id={node_id} />],
        [t('State'), stateOf(plugin)],
        [t('Started'), started ? <time title={fullMoment(started)}>{moment(started)}</time> : undefined],
        [t('Restarts'), count(plugin.restarts)],
        [t('Last error'), last_error],
        [t('File'), name],
        [t('Version'), plugin.version],
        [t('Methods'), methods?.join(', ')],
        [t('Priority'), methods?.length ? count(plugin.priority) : undefined],
      ]} />
      {plugin.is_ai === 1 && <p class="links"><a href={at('/data/ai', { plugin_no: no })}>{t('Plugin bindings')}</a></p>}
      {may('messageContent', 'r')
        ? <Output path={withQuery(`/pluginlogs/${encodeURIComponent(no)}`, { node_id, limit: LINES })} />
        : <Part title={t('Output')}><p class="empty">{t('Viewing plugin output requires permission {0}.', 'messageContent:r')}</p></Part>}
      {plugin.config_template && <Settings plugin={plugin} />}
      <Part title={t('Actions')}>
        <p class="acts">
          <ActButton act={{ ...act, title: t('Restart {0} on node {1}', no, node_id), verb: t('Restart'), path: '/plugin/restart', right: 'pluginConfigUpdate' }} />
          <ActButton act={{ ...act, title: t('Uninstall {0} on node {1}', no, node_id), verb: t('Uninstall'), path: '/plugin/uninstall', right: 'pluginUninstall', isHarsh: true }} />
        </p>
      </Part>
    </Panel>
  );
}

/** A file that goes to all nodes. */
function Install({ sizeMax, onDone }: { sizeMax: number; onDone: (answer: Installed) => void }) {
  const [file, pick] = useState<File>();
  const field = useRef<HTMLInputElement>(null);
  const done = (answer: unknown) => {
    if (field.current) field.current.value = '';
    pick(undefined);
    onDone(answer as Installed);
  };
  return (
    <>
      <label class="filter wide">
        <span>{t('New plugin (up to {0})', bytes(sizeMax))}</span>
        <input ref={field} type="file" accept=".wkp" onChange={(event) => pick(event.currentTarget.files?.[0])} />
      </label>
      <ActButton isOff={!file} act={{
        title: t('Install {0} on all nodes', file?.name ?? ''),
        verb: t('Install'),
        path: withQuery('/plugin/install', { file: file?.name, size: file?.size }),
        ...(file && { file }),
        right: 'pluginInstall',
        isPlanned: true,
        onDone: done,
      }}>{t('Install on all nodes …')}</ActButton>
    </>
  );
}

/** What each node has said to a new plugin. */
const Answers = ({ of: { file, nodes, errors } }: { of: Installed }) => (
  <div class={errors.length ? 'gaps' : 'gaps fine'} role="status">
    <strong>{file}</strong>
    <ul>
      {nodes.map((id) => <li key={id}><NodeMark id={id} /> <State is="good">{t('installed')}</State></li>)}
      {errors.map(({ node_id, msg }) => <li key={node_id}><NodeMark id={node_id} /> <State is="bad">{said(msg)}</State></li>)}
    </ul>
  </div>
);

export function PluginsPage() {
  const { data, problem, isBusy } = useAsk<Plugins>(withQuery('/manager/plugins', { node_id: param('node_id') }), EVERY_MS);
  const [installed, setInstalled] = useState<Installed>();
  const shown = useMemo(columns, []);
  const keyOf = ({ node_id, no }: Plugin) => `${node_id}/${no}`;
  const open = data?.data.find((plugin) => keyOf(plugin) === param('open'));
  const isOff = data?.upload_size_max === 0;
  const filters = (
    <>
      <NodeFilter />
      {data && !isOff && <Install sizeMax={data.upload_size_max} onDone={setInstalled} />}
    </>
  );
  return (
    <Page title={t('Plugins')} note={isOff && t('To install plugins from here, set plugin.uploadOn on each node.')} filters={filters}>
      <Trouble problem={problem} />
      <Gaps errors={data?.errors} />
      {installed && <Answers of={installed} />}
      <div class="split">
        <Table label={t('Plugins')} columns={shown} rows={data?.data ?? []} keyOf={keyOf} opens scrolls isBusy={isBusy && !data} isPartial={isPartial(problem, data?.errors)} empty={t('No plugins are running. Each node starts the plugins in its plugins directory.')} />
        {open && <Details key={keyOf(open)} plugin={open} />}
      </div>
    </Page>
  );
}
