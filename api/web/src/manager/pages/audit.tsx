// Who has done what, in this cluster.

import { useMemo } from 'preact/hooks';
import { withQuery } from '../api';
import { isPartial, usePages } from '../ask';
import { fullMoment, moment } from '../format';
import { param } from '../router';
import { actName, type AuditRow, FailureMark, objectOf, Outcome } from '../ui/audit';
import { Gaps, Page, PickFilter, Trouble } from '../ui/parts';
import { type Column, Table } from '../ui/table';
import { t } from '../words';

const LIMIT = 100;
const keyOf = ({ id }: AuditRow) => id;

function Deed({ row }: { row: AuditRow }) {
  const [what, how] = objectOf(row);
  return <><FailureMark row={row} />{actName(row.act)}: {what} <span class="muted">{how}</span></>;
}

const columns = (): Column<AuditRow>[] => [
  { title: t('Time'), width: 120, cell: ({ time }) => <time title={fullMoment(time)}>{moment(time)}</time> },
  { title: t('Operator'), width: 120, from: 480, cell: ({ user }) => user },
  { title: t('Action'), ids: (row) => objectOf(row).slice(0, 1), cell: (row) => <Deed row={row} /> },
  { title: t('Source'), width: 150, from: 860, cell: ({ address }) => address },
  { title: t('Result'), width: 180, from: 700, cell: (row) => <Outcome row={row} /> },
];

export function AuditPage() {
  const pages = usePages<AuditRow>((last) => withQuery('/cluster/audit', { source: param('source'), limit: LIMIT, before: last?.id }), keyOf, LIMIT);
  const shown = useMemo(columns, []);
  const filters = <PickFilter name="source" label={t('Caller')} options={[['', t('all')], ['operator', t('operators')], ['backend', t('backends')]]} />;
  return (
    <Page title={t('Audit log')} note={t('Admin actions on all nodes.')} filters={filters}>
      <Trouble problem={pages.problem} />
      <Gaps errors={pages.errors} />
      <Table label={t('Audit log')} columns={shown} rows={pages.rows} keyOf={keyOf} scrolls onEnd={pages.more} isBusy={pages.isBusy} isPartial={isPartial(pages.problem, pages.errors)} empty={t('No admin actions recorded.')} />
    </Page>
  );
}
