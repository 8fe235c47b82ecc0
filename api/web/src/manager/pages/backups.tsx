// The state of scheduled backups and archiving, and the backups at the destination.

import { useAsk } from '../ask';
import { bytes, fullMoment, span } from '../format';
import { Facts, NodeMark, Page, Trouble } from '../ui/parts';
import { type Column, Table } from '../ui/table';
import { t } from '../words';

type Backup = { id: string; time_ms: number; incremental: boolean; size: number; restorable_until_ms: number };

/** A time of 0 means none. */
type Status = {
  destination: string;
  interval_s: number;
  retention_s: number;
  archive_on: boolean;
  encrypted: boolean;
  coordinator: number;
  running_since_ms: number;
  last_success_ms: number;
  archived_ms: number;
  error: string;
  failing_since_ms: number;
  backups: Backup[];
};

const EVERY_MS = 5000;

const COLUMNS: Column<Backup>[] = [
  { title: t('Time'), width: 190, cell: ({ time_ms }) => fullMoment(time_ms) },
  { title: t('Backup'), from: 860, cell: ({ id }) => <span class="code">{id}</span> },
  { title: t('Type'), width: 110, from: 420, cell: ({ incremental }) => (incremental ? t('incremental') : t('full')) },
  { title: t('Size'), width: 100, isNumber: true, cell: ({ size }) => bytes(size) },
  { title: t('Restorable until'), width: 210, from: 620, isNumber: true, cell: (one) => fullMoment(one.restorable_until_ms) },
];

function headline({ destination, error, failing_since_ms, last_success_ms }: Status): string {
  if (!destination) return t('Scheduled backups are disabled.');
  if (error) return t('Backups have been failing since {0}.', fullMoment(failing_since_ms));
  return last_success_ms ? t('Scheduled backups are enabled.') : t('The first backup has not finished yet.');
}

function Summary({ status }: { status: Status }) {
  const { destination, error, last_success_ms, running_since_ms } = status;
  return (
    <section class={`verdict ${error ? 'bad' : destination && last_success_ms ? 'good' : 'busy'}`}>
      <h2>{headline(status)}</h2>
      {error && <pre lang="en">{error}</pre>}
      {!destination && <p>{t('Set backup.destination on all nodes, or run jindou backup create.')}</p>}
      {last_success_ms > 0 && <p>{t('Last successful backup: {0}', fullMoment(last_success_ms))}</p>}
      {running_since_ms > 0 && <p>{t('A backup has been running since {0}.', fullMoment(running_since_ms))}</p>}
    </section>
  );
}

export function BackupsPage() {
  const { data, problem } = useAsk<Status>('/manager/backups', EVERY_MS);
  return (
    <Page title={t('Backups')}>
      <div class="flow storage">
        <Trouble problem={problem} />
        {data && <Summary status={data} />}
        {data?.destination && (
          <>
            <Facts of={[
              [t('Destination'), <span class="code">{data.destination}</span>],
              [t('Interval'), span(data.interval_s)],
              [t('Kept for'), span(data.retention_s)],
              [t('Encrypted'), data.encrypted ? t('yes') : t('no')],
              [t('Archived until'), data.archive_on ? fullMoment(data.archived_ms) : t('archiving is disabled')],
              [t('Coordinator'), <NodeMark id={data.coordinator} />],
            ]} />
            <Table label={t('Backups')} columns={COLUMNS} rows={data.backups} keyOf={({ id }) => id} empty={t('No backups yet.')} />
            <p class="muted prose">{t('To restore, run jindou restore on an empty data directory. It creates a new cluster.')}</p>
          </>
        )}
      </div>
    </Page>
  );
}
