// The state of scheduled backups and archiving, and the backups at the destination.

import { useRef, useState } from 'preact/hooks';

import { useAsk } from '../ask';
import { bytes, span, timestamp, zonedMoment } from '../format';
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
  restorable_ms: number;
  checked_ms: number;
  verified_ms: number;
  loss: string;
  loss_found_ms: number;
  error: string;
  failing_since_ms: number;
  backups: Backup[];
};

const EVERY_MS = 5000;
const DAY_MS = 86_400_000;

const COLUMNS: Column<Backup>[] = [
  { title: t('Time'), width: 240, cell: ({ time_ms }) => zonedMoment(time_ms) },
  { title: t('Backup'), from: 960, cell: ({ id }) => <span class="code">{id}</span> },
  { title: t('Type'), width: 110, from: 420, cell: ({ incremental }) => (incremental ? t('incremental') : t('full')) },
  { title: t('Size'), width: 100, isNumber: true, cell: ({ size }) => bytes(size) },
  { title: t('Restorable until'), width: 250, from: 700, isNumber: true, cell: (one) => zonedMoment(one.restorable_until_ms) },
];

function headline({ destination, restorable_ms }: Status): string {
  if (!destination) return t('Scheduled backups are disabled.');
  return restorable_ms ? t('Restorable up to {0}', zonedMoment(restorable_ms)) : t('Nothing is known to be restorable.');
}

/** The limits are those of the Prometheus alerts. */
function verdict(status: Status): string {
  const { destination, error, restorable_ms, loss_found_ms, archive_on, interval_s } = status;
  if (error || Date.now() - loss_found_ms < DAY_MS) return 'bad';
  if (!destination || !restorable_ms) return 'busy';
  return Date.now() - restorable_ms > (300 + (archive_on ? 0 : 1.5 * interval_s)) * 1000 ? 'bad' : 'good';
}

function Summary({ status }: { status: Status }) {
  const { destination, error, failing_since_ms, loss, loss_found_ms, last_success_ms, running_since_ms } = status;
  return (
    <section class={`verdict ${verdict(status)}`}>
      <h2>{headline(status)}</h2>
      {error && <p>{t('Backups have been failing since {0}.', zonedMoment(failing_since_ms))}</p>}
      {error && <pre lang="en">{error}</pre>}
      {loss && <p>{t('Lost backup data was found at {0}.', zonedMoment(loss_found_ms))}</p>}
      {loss && <pre lang="en">{loss}</pre>}
      {!destination && <p>{t('Set backup.destination on all nodes, or run jindou backup create.')}</p>}
      {last_success_ms > 0 && <p>{t('Last successful backup: {0}', zonedMoment(last_success_ms))}</p>}
      {running_since_ms > 0 && <p>{t('A backup has been running since {0}.', zonedMoment(running_since_ms))}</p>}
    </section>
  );
}

/** One word of a POSIX shell. */
const quoted = (word: string) => (/^[\w/:.+-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);

function RestoreCommand({ status }: { status: Status }) {
  const command = `jindou restore --from ${quoted(status.destination)} --at ${timestamp(status.restorable_ms)}`;
  const text = useRef<HTMLPreElement>(null);
  const [copied, setCopied] = useState('');
  // navigator.clipboard needs HTTPS.
  const copy = () => {
    if (text.current) getSelection()?.selectAllChildren(text.current);
    if (document.execCommand('copy')) setCopied(command);
  };
  return (
    <section class="restore">
      <p class="muted">{t('To restore, run jindou restore on an empty data directory. It creates a new cluster.')}</p>
      <pre ref={text} lang="en">{command}</pre>
      <button type="button" onClick={copy}>{copied === command ? t('Copied') : t('Copy')}</button>
    </section>
  );
}

export function BackupsPage() {
  const { data, problem } = useAsk<Status>('/manager/backups', EVERY_MS);
  return (
    <Page title={t('Backups')}>
      <div class="flow storage backups">
        <Trouble problem={problem} />
        {data && <Summary status={data} />}
        {data?.destination && (
          <>
            <Facts of={[
              [t('Destination'), <span class="code">{data.destination}</span>],
              [t('Interval'), span(data.interval_s)],
              [t('Kept for'), span(data.retention_s)],
              [t('Encrypted'), data.encrypted ? t('yes') : t('no')],
              [t('Archiving'), data.archive_on ? t('yes') : t('no')],
              [t('Last check'), zonedMoment(data.checked_ms)],
              [t('Last verification'), zonedMoment(data.verified_ms)],
              [t('Coordinator'), <NodeMark id={data.coordinator} />],
            ]} />
            {data.restorable_ms > 0 && <RestoreCommand status={data} />}
            <Table label={t('Backups')} columns={COLUMNS} rows={data.backups} keyOf={({ id }) => id} isPartial={!!data.error} empty={t('No backups yet.')} />
          </>
        )}
      </div>
    </Page>
  );
}
