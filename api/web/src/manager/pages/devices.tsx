// Devices that users have registered. Their tokens are nobody's business here.

import { useMemo } from 'preact/hooks';
import { withQuery } from '../api';
import { isPartial, usePages } from '../ask';
import { fromNs, moment } from '../format';
import { param } from '../router';
import { Gaps, Page, PickFilter, TextFilter, Trouble, User } from '../ui/parts';
import { type Column, Table } from '../ui/table';
import { t } from '../words';

export type Device = { uid: string; device_flag: number; device_flag_format: string; device_level: number; created_at: string; updated_at: string };

const LIMIT = 200;
const keyOf = ({ uid, device_flag }: Device) => `${device_flag} ${uid}`;

export const deviceFlag = ({ device_flag }: Device): string => ['App', 'Web', 'PC'][device_flag] ?? String(device_flag);
export const deviceLevel = ({ device_level }: Device): string => (device_level === 1 ? t('master device') : t('slave device'));

const columns = (): Column<Device>[] => [
  { title: t('User'), ids: ({ uid }) => [uid], cell: ({ uid }) => <User uid={uid} /> },
  { title: t('Device'), width: 90, cell: deviceFlag },
  { title: t('Level'), width: 140, from: 520, cell: deviceLevel },
  { title: t('Registered'), width: 130, from: 640, isNumber: true, cell: ({ created_at }) => moment(fromNs(created_at)) },
  { title: t('Updated'), width: 130, isNumber: true, cell: ({ updated_at }) => moment(fromNs(updated_at)) },
];

export function DevicesPage() {
  const [uid, device_flag] = [param('uid'), param('device_flag')];
  const next = (last?: Device) => withQuery('/cluster/devices', { uid, device_flag, limit: LIMIT, offset_created_at: last?.created_at });
  const pages = usePages<Device>(next, keyOf, LIMIT);
  const shown = useMemo(columns, []);
  const filters = (
    <>
      <TextFilter name="uid" label={t('User')} />
      <PickFilter name="device_flag" label={t('Device')} options={[['', t('all')], ['1', 'Web'], ['2', 'PC']]} />
    </>
  );
  return (
    <Page title={t('Devices')} filters={filters}>
      <Trouble problem={pages.problem} />
      <Gaps errors={pages.errors} />
      <Table label={t('Devices')} columns={shown} rows={pages.rows} keyOf={keyOf} scrolls onEnd={pages.more} isBusy={pages.isBusy} isPartial={isPartial(pages.problem, pages.errors)} empty={t('No devices registered.')} />
    </Page>
  );
}
