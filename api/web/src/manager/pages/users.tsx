// Users, and of each what is known: devices, conversations, who it lets through.

import { useMemo } from 'preact/hooks';
import { withQuery } from '../api';
import { type Asked, isPartial, useAsk, usePages } from '../ask';
import { count, fromNs, fullMoment, moment } from '../format';
import { at, param } from '../router';
import { ChannelLink, PERSON } from '../ui/channels';
import { EraseUser } from '../ui/erasure';
import { Members } from '../ui/members';
import { UserActs } from '../ui/moderation';
import { Empty, Facts, Gaps, Page, Panel, Part, TextFilter, Trouble } from '../ui/parts';
import { type Column, Table } from '../ui/table';
import { t } from '../words';
import type { Conversation } from './conversations';
import { type Device, deviceFlag, deviceLevel } from './devices';

type UserRow = { uid: string; slot: number; device_count: number; online_device_count: number; created_at: string; updated_at: string };

const LIMIT = 200;
const keyOf = ({ uid }: UserRow) => uid;

const columns = (): Column<UserRow>[] => [
  { title: t('User'), ids: ({ uid }) => [uid], cell: ({ uid }) => uid },
  { title: t('Devices'), width: 90, from: 420, isNumber: true, cell: ({ device_count }) => count(device_count) },
  { title: t('Slot'), width: 70, from: 620, isNumber: true, cell: ({ slot }) => slot },
  { title: t('Registered'), width: 130, isNumber: true, cell: ({ created_at }) => moment(fromNs(created_at)) },
  { title: t('Updated'), width: 130, from: 760, isNumber: true, cell: ({ updated_at }) => moment(fromNs(updated_at)) },
];

type Listed<Row> = { data: Row[]; errors?: unknown[] };

function NoRows({ of: { data, problem }, children }: { of: Asked<Listed<unknown>>; children: string }) {
  return data?.data.length ? null : <Empty isBusy={!data && !problem} isPartial={isPartial(problem, data?.errors)}>{children}</Empty>;
}

function Details({ uid, row }: { uid: string; row: UserRow | undefined }) {
  const devices = useAsk<Listed<Device>>(withQuery('/cluster/devices', { uid, limit: 20 }));
  const talks = useAsk<Listed<Conversation>>(withQuery('/cluster/conversations', { uid, limit: 8 }));
  return (
    <Panel title={uid}>
      <Facts of={[
        [t('Slot'), row?.slot],
        [t('Registered'), row && fullMoment(fromNs(row.created_at))],
      ]} />
      <p class="links">
        <a href={at('/data/connection', { uid })}>{t('Connections')}</a>
        <a href={at('/data/message', { from_uid: uid })}>{t('Messages')}</a>
        <a href={at('/why', { uid })}>{t('Check sending for this user')}</a>
      </p>
      <UserActs uid={uid} />
      <EraseUser uid={uid} />
      <Part title={t('Devices')}>
        <NoRows of={devices}>{t('None registered.')}</NoRows>
        <ul class="plain">{devices.data?.data.map((one) => <li key={one.device_flag}>{deviceFlag(one)} <span class="muted">{deviceLevel(one)}, {moment(fromNs(one.updated_at))}</span></li>)}</ul>
      </Part>
      <Part title={<a href={at('/data/conversation', { uid })}>{t('Conversations')}</a>}>
        <NoRows of={talks}>{t('None.')}</NoRows>
        <ul class="plain">
          {talks.data?.data.map((one) => (
            <li key={`${one.channel_type} ${one.channel_id}`}>
              <ChannelLink id={one.channel_id} type={one.channel_type} />
              {one.unread_count > 0 && <span class="muted"> {t('{0} unread', count(one.unread_count))}</span>}
            </li>
          ))}
        </ul>
      </Part>
      <Members channel={uid} type={PERSON} lists={['denylist', 'allowlist']} />
    </Panel>
  );
}

export function UsersPage() {
  const uid = param('uid');
  const pages = usePages<UserRow>((last) => withQuery('/cluster/users', { uid, limit: LIMIT, offset_created_at: last?.created_at }), keyOf, LIMIT);
  const shown = useMemo(columns, []);
  const open = param('open');
  return (
    <Page title={t('Users')} note={t('Users with a registered device.')} filters={<TextFilter name="uid" label={t('User')} />}>
      <Trouble problem={pages.problem} />
      <Gaps errors={pages.errors} />
      <div class="split">
        <Table label={t('Users')} columns={shown} rows={pages.rows} keyOf={keyOf} opens scrolls onEnd={pages.more} isBusy={pages.isBusy} isPartial={isPartial(pages.problem, pages.errors)} empty={uid ? t('User {0} has no registered device. Connecting does not register one.', uid) : t('No user has registered a device yet.')} />
        {open && <Details key={open} uid={open} row={pages.rows.find((row) => row.uid === open)} />}
      </div>
    </Page>
  );
}
