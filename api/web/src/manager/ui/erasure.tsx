// Erasing a user, and the progress of erasures.

import { useMemo, useState } from 'preact/hooks';
import { useAsk } from '../ask';
import { count, moment } from '../format';
import { t } from '../words';
import { type Act, ActButton } from './act';
import { Part, State, Trouble, User } from './parts';
import { type Column, Table } from './table';

type Erasure = { uid: string; state: 'running' | 'done'; keep_messages: number; started_at_ms: number; finished_at_ms: number; groups_done: number };
type Erasures = { running_count: number; done_count: number; group_count: number; data: Erasure[] };

const EVERY_MS = 3000;
const useErasures = () => useAsk<Erasures>('/manager/erasures', EVERY_MS);

function Progress({ of, groups }: { of: Erasure; groups: number }) {
  if (of.state === 'done') return <State is="good">{t('erased')}</State>;
  const percent = Math.floor((100 * of.groups_done) / groups);
  return <span class="erasing"><progress aria-label={t('Progress')} max={100} value={percent} /> {percent} %</span>;
}

export function EraseUser({ uid }: { uid: string }) {
  const { data } = useErasures();
  const [keepsMessages, setKeepsMessages] = useState(false);
  const erasure = data?.data.find((one) => one.uid === uid);
  const act: Act = {
    title: t('Erase user {0}', uid),
    verb: t('Erase'),
    path: '/user/erase',
    body: { uid, keep_messages: Number(keepsMessages) },
    right: 'userChange',
    isHarsh: true,
    isGradual: true,
    effect: [
      t('The user will be logged out, and their devices, conversations, memberships and reactions deleted.'),
      keepsMessages ? t('Their messages are kept.') : t('All their messages will be deleted for everyone.'),
      t('This cannot be undone.'),
    ].join(' '),
    confirmation: uid,
  };
  return (
    <Part title={t('Erasure')}>
      {data && erasure && <p><Progress of={erasure} groups={data.group_count} /> <span class="muted">{moment(erasure.finished_at_ms || erasure.started_at_ms)}</span></p>}
      <p class="acts">
        <ActButton act={act} isOff={erasure?.state === 'running'} />
        <label class="pick">
          <input type="checkbox" checked={keepsMessages} onChange={(event) => setKeepsMessages(event.currentTarget.checked)} />
          {t('Keep their messages')}
        </label>
      </p>
    </Part>
  );
}

const columns = (groups: number): Column<Erasure>[] => [
  { title: t('User'), ids: ({ uid }) => [uid], cell: ({ uid }) => <User uid={uid} /> },
  { title: t('Messages'), width: 110, from: 520, cell: ({ keep_messages }) => (keep_messages ? t('kept') : t('deleted')) },
  { title: t('Requested'), width: 140, from: 420, cell: ({ started_at_ms }) => moment(started_at_ms) },
  { title: t('Finished'), width: 140, from: 700, cell: ({ finished_at_ms }) => moment(finished_at_ms) },
  { title: t('Progress'), width: 170, cell: (one) => <Progress of={one} groups={groups} /> },
];

export function ErasureList() {
  const { data, problem, isBusy } = useErasures();
  const shown = useMemo(() => columns(data?.group_count ?? 1), [data?.group_count]);
  return (
    <>
      <Trouble problem={problem} />
      {data && <p class="muted">{t('{0} running, {1} finished in the last 30 days. Erase a user from the Users page.', count(data.running_count), count(data.done_count))}</p>}
      {!!data?.data.length && <Table label={t('User erasures')} columns={shown} rows={data.data} keyOf={({ uid }) => uid} isBusy={isBusy} empty="" />}
    </>
  );
}
