// Who has which conversations, and how far each has read.

import { useMemo } from 'preact/hooks';
import { withQuery } from '../api';
import { isPartial, usePages } from '../ask';
import { count, moment } from '../format';
import { param } from '../router';
import { channelIds, ChannelLink, channelType } from '../ui/channels';
import { Gaps, Page, TextFilter, Trouble, User } from '../ui/parts';
import { type Column, Table } from '../ui/table';
import { t } from '../words';

export type Conversation = { uid: string; channel_id: string; channel_type: number; unread_count: number; last_msg_seq: number; readed_to_msg_seq: number; updated_at: number };

const LIMIT = 500;
const keyOf = ({ uid, channel_type, channel_id }: Conversation) => `${uid} ${channel_type} ${channel_id}`;

const columns = (): Column<Conversation>[] => [
  { title: t('User'), ids: ({ uid }) => [uid], width: 170, cell: ({ uid }) => <User uid={uid} /> },
  { title: t('Channel'), ids: channelIds, cell: (one) => <ChannelLink id={one.channel_id} type={one.channel_type} /> },
  { title: t('Type'), width: 110, from: 640, cell: (one) => channelType(one.channel_type) },
  { title: t('Unread'), width: 84, isNumber: true, cell: (one) => (one.unread_count ? count(one.unread_count) : <span class="muted">0</span>), sort: ['unread', (one) => one.unread_count] },
  { title: t('Read up to'), width: 100, from: 760, isNumber: true, cell: (one) => one.readed_to_msg_seq },
  { title: t('Latest message'), width: 130, from: 760, isNumber: true, cell: (one) => one.last_msg_seq },
  { title: t('Updated'), width: 130, from: 480, isNumber: true, cell: ({ updated_at }) => moment(updated_at * 1000) },
];

export function ConversationsPage() {
  const uid = param('uid');
  const next = (_last: unknown, count: number) => withQuery('/cluster/conversations', { uid, limit: LIMIT, current_page: Math.ceil(count / LIMIT) + 1 });
  const pages = usePages<Conversation>(next, keyOf, LIMIT);
  const shown = useMemo(columns, []);
  return (
    <Page title={t('Conversations')} filters={<TextFilter name="uid" label={t('User')} />}>
      <Trouble problem={pages.problem} />
      <Gaps errors={pages.errors} />
      <Table label={t('Conversations')} columns={shown} rows={pages.rows} keyOf={keyOf} scrolls onEnd={pages.more} isBusy={pages.isBusy} isPartial={isPartial(pages.problem, pages.errors)} empty={t('No conversations.')} />
    </Page>
  );
}
