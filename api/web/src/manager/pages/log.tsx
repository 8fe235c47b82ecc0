// Entries of a log: of the cluster's settings, or of a slot. Opened from nodes and slots.

import { useMemo } from 'preact/hooks';
import { withQuery } from '../api';
import { useAsk } from '../ask';
import { momentOr } from '../format';
import { param, setParams } from '../router';
import { said } from '../server-text';
import { OneNodeFilter, Page, PickFilter, State, TextFilter, theNode, Trouble } from '../ui/parts';
import { type Column, Table } from '../ui/table';
import { t } from '../words';

type Entry = { id: string; index: number; term: number; cmd: string; data: string; time_format: string; time_ms?: number };
type Answer = { next: number; pre: number; applied: number; last: number; more: number; logs: Entry[] };

const SETTINGS = '1';
const SLOT = '2';
const LIMIT = 100;

function kindOf(cmd: string): string {
  const kinds: Record<string, string> = { blank: t('blank'), entry: t('commands'), members: t('membership') };
  return kinds[cmd] ?? cmd;
}

const columns = (applied: number): Column<Entry>[] => [
  { title: t('Entry'), width: 100, cell: ({ index }) => index },
  { title: t('Term'), width: 76, from: 520, isNumber: true, cell: ({ term }) => term },
  { title: t('Time'), from: 420, cell: ({ time_ms, time_format }) => momentOr(time_ms, time_format) },
  { title: t('Type'), width: 100, cell: ({ cmd }) => kindOf(cmd) },
  { title: t('Size'), cell: ({ data }) => said(data) },
  { title: t('Applied'), width: 100, from: 640, cell: ({ index }) => (index <= applied ? <State is="good">{t('yes')}</State> : <State is="busy">{t('pending')}</State>) },
];

export function LogPage() {
  const type = param('log_type') || SETTINGS;
  const node_id = theNode();
  const slot = type === SLOT ? param('slot') || '0' : '';
  const address = withQuery('/cluster/logs', { node_id, log_type: type, slot, next: param('next'), pre: param('pre'), limit: LIMIT, unix_time: 1 });
  const { data, problem, isBusy } = useAsk<Answer>(node_id ? address : null);
  const shown = useMemo(() => columns(data?.applied ?? 0), [data?.applied]);
  return (
    <Page
      title={type === SLOT ? t('Raft log of slot {0}', slot) : t('Metadata Raft log')}
      filters={
        <>
          <OneNodeFilter />
          <PickFilter name="log_type" label={t('Log')} options={[['', t('the cluster')], [SLOT, t('a slot')]]} />
          {type === SLOT && <TextFilter name="slot" label={t('Slot')} />}
          <button type="button" disabled={!param('next') && !param('pre')} onClick={() => setParams({ next: '', pre: '' })}>{t('Newest')}</button>
          <button type="button" disabled={!isBusy && !data?.more} onClick={() => data?.more && setParams({ next: String(data.next), pre: '' })}>{t('Older')}</button>
        </>
      }
    >
      <Trouble problem={problem} />
      <Table label={t('Log')} columns={shown} rows={data?.logs ?? []} keyOf={({ index }) => String(index)} scrolls isBusy={isBusy || !node_id} isPartial={!!problem} empty={t('No log entries.')} />
    </Page>
  );
}
