// Disk growth, and what limits it: retention, purging and user erasure.

import { useMemo } from 'preact/hooks';
import { bytes, count, NONE, span } from '../format';
import { nodes } from '../nodes';
import { type NodeRow, useOverview } from '../overview';
import { ErasureList } from '../ui/erasure';
import { Gaps, NodeMark, Page, State, Trouble } from '../ui/parts';
import { Retention } from '../ui/retention';
import { type Column, Table } from '../ui/table';
import { t } from '../words';

/** Fewer remaining days are shown as an error, or as a warning. */
const [CRITICAL_DAYS, WARNING_DAYS] = [7, 30];

function growthOf({ disk }: NodeRow): string {
  const growth = disk?.growth_per_day ?? null;
  return growth === null ? NONE : `${growth < 0 ? '−' : '+'}${bytes(Math.abs(growth))}`;
}

function daysRemaining({ disk }: NodeRow) {
  const reserve = disk?.reserve ?? null;
  if (!disk?.size || reserve === null) return NONE;
  if (disk.free <= reserve) return <State is="bad">0</State>;
  const growth = disk.growth_per_day ?? null;
  if (growth === null) return <span class="muted">{t('measuring')}</span>;
  if (growth <= 0) return t('not growing');
  const days = (disk.free - reserve) / growth;
  return <State is={days < CRITICAL_DAYS ? 'bad' : days < WARNING_DAYS ? 'busy' : 'good'}>{count(days)}</State>;
}

const columns = (): Column<NodeRow>[] => [
  { title: t('Node'), cell: ({ id }) => <NodeMark id={id} /> },
  { title: t('Data size'), from: 620, isNumber: true, cell: ({ disk }) => bytes(disk?.used) },
  { title: t('Free disk space'), from: 500, isNumber: true, cell: ({ disk }) => bytes(disk?.free) },
  { title: t('Growth per day'), isNumber: true, cell: growthOf },
  { title: t('Days remaining'), isNumber: true, cell: daysRemaining },
  { title: t('Purge lag'), isNumber: true, cell: ({ disk }) => span(disk?.purge_lag_s) },
];

export function StoragePage() {
  const { data, problem } = useOverview();
  const shown = useMemo(columns, [nodes.value]);
  return (
    <Page title={t('Storage')}>
      <div class="flow storage">
        <section class="part disks">
          <h2>{t('Disk')}</h2>
          <Trouble problem={problem} />
          <Gaps errors={data?.errors} />
          <Table label={t('Disk')} columns={shown} rows={data?.nodes ?? []} keyOf={({ id }) => id} isBusy={!data && !problem} empty="" />
          <p class="muted prose">
            {t('The forecast runs until the disk reserve is reached. It needs ten minutes of samples and uses up to one day.')}{' '}
            {t('Purge lag is the age of the oldest deletion that may still be in a file.')}
          </p>
        </section>
        <section class="part"><h2>{t('Retention')}</h2><Retention /></section>
        <section class="part"><h2>{t('User erasures')}</h2><ErasureList /></section>
      </div>
    </Page>
  );
}
