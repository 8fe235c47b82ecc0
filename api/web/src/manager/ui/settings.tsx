// The effective settings of all nodes. Nodes that agree on a value share a line.

import { isPartial, useAsk } from '../ask';
import { param } from '../router';
import { t } from '../words';
import { Gaps, NodeMark, PickFilter, TextFilter, Trouble } from './parts';
import { type Column, Table } from './table';

type Setting = { key: string; value: string; source: string };
type Report = { nodes: { id: string; settings: Setting[] }[]; errors: unknown[] };
/** The node IDs by value. */
type Row = { key: string; values: Map<string, string[]>; sources: Set<string> };

function rowsOf({ nodes }: Report): Row[] {
  const rows = new Map<string, Row>();
  for (const { id, settings } of nodes) {
    for (const { key, value, source } of settings) {
      const row: Row = rows.get(key) ?? { key, values: new Map(), sources: new Set() };
      row.values.set(value, [...(row.values.get(value) ?? []), id]);
      row.sources.add(source);
      rows.set(key, row);
    }
  }
  return [...rows.values()];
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

const COLUMNS: Column<Row>[] = [
  { title: t('Setting'), cell: ({ key }) => <span class="code">{key}</span> },
  { title: t('Value'), cell: valuesOf },
  { title: t('Source'), width: 150, from: 560, cell: ({ sources }) => [...sources].map((source) => SOURCES[source] ?? source).join(', ') },
];

function isShown({ key, values, sources }: Row): boolean {
  if (param('show') === 'different' && values.size === 1) return false;
  if (param('show') === 'changed' && [...sources].every((source) => source === 'default' || source === 'derived')) return false;
  return key.toLowerCase().includes(param('key').toLowerCase());
}

export function EffectiveSettings() {
  const { data, problem } = useAsk<Report>('/manager/config');
  return (
    <section class="part settings">
      <h2>{t('Effective settings')}</h2>
      <p class="muted">{t('Secrets, and the credentials and paths of URLs, appear as *** and are not compared.')}</p>
      <div class="filters">
        <TextFilter name="key" label={t('Setting')} wide />
        <PickFilter name="show" label={t('Show')} options={[['', t('all')], ['changed', t('configured')], ['different', t('different between nodes')]]} />
      </div>
      <Trouble problem={problem} />
      <Gaps errors={data?.errors} />
      <Table label={t('Effective settings')} columns={COLUMNS} rows={data ? rowsOf(data).filter(isShown) : []} keyOf={({ key }) => key} isBusy={!data && !problem} isPartial={isPartial(problem, data?.errors)} empty={t('No settings found.')} />
    </section>
  );
}
