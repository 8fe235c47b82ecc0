// Channels: as data at /data/channel, and as what the cluster holds at /cluster/channels. One list, two ways in.

import { useMemo } from 'preact/hooks';
import { withQuery } from '../api';
import { isPartial, usePages } from '../ask';
import { count, fromNs, moment, momentOr, NONE } from '../format';
import { nodes } from '../nodes';
import { at, param } from '../router';
import { channelIds, channelType, channelTypes, PERSON } from '../ui/channels';
import { Members } from '../ui/members';
import { ChannelActs } from '../ui/moderation';
import { Facts, Gaps, NodeMark, OneNodeFilter, Page, Panel, Part, PickFilter, State, TextFilter, theNode, Trouble, User } from '../ui/parts';
import { Replicas } from '../ui/replicas';
import { hasPolicy, Retention } from '../ui/retention';
import { type Column, Table } from '../ui/table';
import { t } from '../words';

type Channel = {
  channel_id: string;
  channel_type: number;
  created_at: string;
  last_msg_time?: number;
  /** Of /cluster/channels. */
  slot?: number;
  ban?: number;
  disband?: number;
  subscriber_count?: number;
  denylist_count?: number;
  allowlist_count?: number;
  last_msg_seq?: number;
  /** Of /cluster/nodes/:id/channels. */
  slot_id?: number;
  leader_id?: number;
  replicas?: number[];
  last_message_seq?: number;
  last_append_time?: string;
};

const LIMIT = 200;
const keyOf = ({ channel_type, channel_id }: Channel) => `${channel_type}/${channel_id}`;

function stateOf({ ban, disband }: Channel) {
  if (disband) return <State is="off">{t('disbanded')}</State>;
  return ban ? <State is="bad">{t('banned')}</State> : <State is="good">{t('open')}</State>;
}

const name = (id: string, type: number) => (type === PERSON ? id.replace('@', ' ↔ ') : id);

const common = (): Column<Channel>[] => [
  { title: t('Channel'), ids: channelIds, cell: (one) => name(one.channel_id, one.channel_type) },
  { title: t('Type'), width: 110, from: 540, cell: (one) => channelType(one.channel_type) },
];

const dataColumns = (): Column<Channel>[] => [
  ...common(),
  { title: t('State'), width: 110, from: 700, cell: stateOf },
  { title: t('Members'), width: 90, from: 420, isNumber: true, cell: (one) => (one.channel_type === PERSON ? NONE : count(one.subscriber_count)) },
  { title: t('Denied'), width: 80, from: 900, isNumber: true, cell: (one) => count(one.denylist_count) },
  { title: t('Allowed'), width: 80, from: 900, isNumber: true, cell: (one) => count(one.allowlist_count) },
  { title: t('Last seq'), width: 96, isNumber: true, cell: (one) => count(one.last_msg_seq) },
  { title: t('Last message'), width: 130, from: 640, isNumber: true, cell: (one) => (one.last_msg_time ? moment(one.last_msg_time * 1000) : NONE) },
  { title: t('Slot'), width: 70, from: 980, isNumber: true, cell: ({ slot }) => slot },
];

const clusterColumns = (): Column<Channel>[] => [
  ...common(),
  { title: t('Leader'), width: 96, cell: (one) => <NodeMark id={one.leader_id ?? 0} /> },
  { title: t('Replicas'), width: 230, from: 820, cell: (one) => <span class="row-of">{one.replicas?.map((id) => <NodeMark key={id} id={id} />)}</span> },
  { title: t('Last seq'), width: 96, from: 420, isNumber: true, cell: (one) => count(one.last_message_seq) },
  { title: t('Last message'), width: 230, from: 640, isNumber: true, cell: (one) => momentOr(one.last_msg_time && one.last_msg_time * 1000, one.last_append_time) },
  { title: t('Slot'), width: 70, from: 560, isNumber: true, cell: (one) => one.slot_id },
];

function Details({ open, row }: { open: string; row: Channel | undefined }) {
  const cut = open.indexOf('/');
  const [type, id] = [Number(open.slice(0, cut)), open.slice(cut + 1)];
  const path = `/cluster/channels/${encodeURIComponent(id)}/${type}`;
  const users = type === PERSON ? id.split('@') : [];
  const slot = row?.slot ?? row?.slot_id;
  return (
    <Panel title={name(id, type)}>
      <Facts of={[
        [t('Type'), channelType(type)],
        [t('State'), row?.ban === undefined ? undefined : stateOf(row)],
        [t('Slot'), slot === undefined ? undefined : <a href={at('/cluster/slots', { open: slot })}>{slot}</a>],
        [t('Last seq'), row && count(row.last_msg_seq ?? row.last_message_seq)],
        [t('Created'), row && Number(row.created_at) > 0 ? moment(fromNs(row.created_at)) : undefined],
        [t('Users'), users.length > 1 ? <span class="row-of">{users.map((uid) => <User key={uid} uid={uid} />)}</span> : undefined],
      ]} />
      <p class="links">
        <a href={at('/data/message', { channel_id: id, channel_type: type })}>{t('Messages')}</a>
        {type !== PERSON && <a href={at('/why', { channel_id: id, channel_type: type })}>{t('Check sending to this channel')}</a>}
      </p>
      {type !== PERSON && <ChannelActs id={id} type={type} />}
      {hasPolicy(id, type) && <Part title={t('Retention')}><Retention of={{ channel_id: id, channel_type: type }} /></Part>}
      <Part title={t('Replicas')}><Replicas path={`${path}/replicas`} /></Part>
      {type !== PERSON && <Members channel={id} type={type} lists={['subscribers', 'denylist', 'allowlist']} />}
    </Panel>
  );
}

function List({ path, title, note, columns }: { path: string; title: string; note: string; columns: Column<Channel>[] }) {
  const [channel_id, channel_type] = [param('channel_id'), param('channel_type')];
  const next = (last?: Channel) => withQuery(path, { channel_id, channel_type, uid: param('uid'), limit: LIMIT, offset_created_at: last?.created_at });
  const pages = usePages<Channel>(next, keyOf, LIMIT);
  const open = param('open');
  const filters = (
    <>
      <TextFilter name="channel_id" label={t('Channel')} />
      <PickFilter name="channel_type" label={t('Type')} options={channelTypes()} />
      <TextFilter name="uid" label={t('Direct chats of')} />
      {path.includes('/nodes/') && <OneNodeFilter />}
    </>
  );
  return (
    <Page title={title} note={note} filters={filters}>
      <Trouble problem={pages.problem} />
      <Gaps errors={pages.errors} />
      <div class="split">
        <Table label={title} columns={columns} rows={pages.rows} keyOf={keyOf} opens scrolls onEnd={pages.more} isBusy={pages.isBusy} isPartial={isPartial(pages.problem, pages.errors)} empty={t('No channels found.')} />
        {open && <Details key={open} open={open} row={pages.rows.find((row) => keyOf(row) === open)} />}
      </div>
    </Page>
  );
}

export function ChannelsPage() {
  const columns = useMemo(dataColumns, []);
  return <List path="/cluster/channels" title={t('Channels')} note={t('Direct chats are listed by user, or by both users, as in ann@bob.')} columns={columns} />;
}

export function LedChannelsPage() {
  const columns = useMemo(clusterColumns, [nodes.value]);
  const node = theNode();
  if (!node) return null;
  return <List key={node} path={`/cluster/nodes/${node}/channels`} title={t('Channels by node')} note={t('Channels led by node {0}. They move with their slots.', node)} columns={columns} />;
}
