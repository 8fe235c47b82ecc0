// The effective settings of all nodes. Nodes that agree on a value share a line.

import { isPartial, useAsk } from '../ask';
import { type NodeRow, useOverview } from '../overview';
import { param } from '../router';
import { t } from '../words';
import { Gaps, NodeMark, PickFilter, State, TextFilter, Trouble } from './parts';
import { type Column, Table } from './table';

type Setting = { key: string; value: string; source: string };
type Report = { nodes: { id: string; settings: Setting[] }[]; errors: unknown[] };
/** `values` has the node IDs by value. `deviants` differ from most nodes, although the setting is cluster-wide. */
type Row = { key: string; values: Map<string, string[]>; sources: Set<string>; deviants: string[] };

/** The settings that should agree and do not come first. Only the nodes can compare secrets. */
function rowsOf({ nodes }: Report, members: NodeRow[]): Row[] {
  const deviantsOf = (key: string) => members.filter(({ differing }) => differing?.includes(key)).map(({ id }) => id);
  const rows = new Map<string, Row>();
  for (const { id, settings } of nodes) {
    for (const { key, value, source } of settings) {
      const row: Row = rows.get(key) ?? { key, values: new Map(), sources: new Set(), deviants: deviantsOf(key) };
      row.values.set(value, [...(row.values.get(value) ?? []), id]);
      row.sources.add(source);
      rows.set(key, row);
    }
  }
  return [...rows.values()].toSorted((a, b) => Number(!a.deviants.length) - Number(!b.deviants.length));
}

const SOURCES: Record<string, string> = {
  default: t('default'),
  profile: t('profile'),
  derived: t('derived'),
  file: t('file'),
  environment: t('environment'),
  flag: t('command line'),
};

const valuesOf = ({ values }: Row) => [...values].map(([value, ids]) => (
  <p key={value}>
    {values.size > 1 && <span class="row-of">{ids.map((id) => <NodeMark key={id} id={id} />)}</span>}
    {value ? <span class="code">{value}</span> : <span class="muted">{t('not set')}</span>}
  </p>
));

const deviationOf = ({ deviants }: Row) => deviants.length > 0 && <p><State is="busy">{t('differs on node {0}', deviants.join(', '))}</State></p>;

const COLUMNS: Column<Row>[] = [
  { title: t('Setting'), cell: ({ key }) => <span class="code">{key}</span> },
  { title: t('Value'), cell: (row) => <>{deviationOf(row)}{valuesOf(row)}</> },
  { title: t('Source'), width: 150, from: 560, cell: ({ sources }) => [...sources].map((source) => SOURCES[source] ?? source).join(', ') },
];

function isShown({ key, values, sources, deviants }: Row): boolean {
  if (param('show') === 'different' && !deviants.length) return false;
  if (param('show') === 'varying' && !deviants.length && values.size === 1) return false;
  if (param('show') === 'changed' && [...sources].every((source) => source === 'default' || source === 'derived')) return false;
  return key.toLowerCase().includes(param('key').toLowerCase());
}

export function EffectiveSettings() {
  const { data, problem } = useAsk<Report>('/manager/config');
  const overview = useOverview();
  const rows = data ? rowsOf(data, overview.data?.nodes ?? []).filter(isShown) : [];
  const isBusy = (!data && !problem) || (!overview.data && !overview.problem);
  const choices: [string, string][] = [['', t('all')], ['changed', t('configured')], ['different', t('should match, but differ')], ['varying', t('all that vary by node')]];
  return (
    <section class="part settings">
      <h2>{t('Effective settings')}</h2>
      <p class="muted">{t('Secrets, and the credentials and paths of URLs, appear as ***. Differences in cluster-wide secrets are still marked.')}</p>
      <div class="filters">
        <TextFilter name="key" label={t('Setting')} wide />
        <PickFilter name="show" label={t('Show')} options={choices} />
      </div>
      <Trouble problem={problem} />
      <Gaps errors={data?.errors} />
      <Table label={t('Effective settings')} columns={COLUMNS} rows={rows} keyOf={({ key }) => key} isBusy={isBusy} isPartial={isPartial(problem ?? overview.problem, data?.errors)} empty={t('No settings found.')} />
    </section>
  );
}
