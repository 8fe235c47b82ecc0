// Messages: of one channel, of a sender, or the newest of all.

import { useMemo } from 'preact/hooks';
import { may, withQuery } from '../api';
import { isPartial, usePages } from '../ask';
import { fullMoment, moment, payloadText, payloadWhole } from '../format';
import { at, param } from '../router';
import { channelIds, ChannelLink, channelType, channelTypes } from '../ui/channels';
import { Events } from '../ui/events';
import { Facts, Gaps, Page, Panel, Part, PickFilter, State, TextFilter, Trouble, User } from '../ui/parts';
import { type Column, Table } from '../ui/table';
import { t } from '../words';

export type Message = {
  message_id: string;
  message_seq: number;
  client_msg_no: string;
  from_uid: string;
  channel_id: string;
  channel_type: number;
  payload: string;
  timestamp: number;
  is_stream: number;
  /** Present on changed messages. */
  version?: string;
  updated_at_ms?: number;
  revoke?: number;
  revoker?: string;
  is_deleted?: number;
  /** Seconds, or 0. */
  expire?: number;
};

const LIMIT = 100;
/** So much of a text stands in its row; the panel has the whole. */
const SHOWN_MAX = 200;
const keyOf = ({ message_id }: Message) => message_id;

const isRemoved = ({ revoke, is_deleted }: Message) => Boolean(revoke || is_deleted);

function changeOf(one: Message) {
  // Expiry keeps the version, and a deletion raises it.
  if (one.is_deleted && one.expire && !one.revoke) return <State is="off">{Number(one.version ?? 0) ? t('deleted or expired') : t('expired')}</State>;
  if (isRemoved(one)) return <State is="off">{one.is_deleted ? t('deleted') : t('recalled')}</State>;
  return one.version && <State is="busy">{t('edited')}</State>;
}

const textOf = (one: Message) => <>{changeOf(one)} {!isRemoved(one) && payloadText(one.payload).slice(0, SHOWN_MAX)}</>;
const channelOf = (one: Message) => <ChannelLink id={one.channel_id} type={one.channel_type} />;

const columns = (): Column<Message>[] => [
  { title: t('Sent'), width: 124, cell: ({ timestamp }) => moment(timestamp * 1000) },
  { title: t('From'), ids: ({ from_uid }) => [from_uid], width: 124, cell: ({ from_uid }) => <User uid={from_uid} /> },
  { title: t('Channel'), ids: channelIds, width: 190, cell: channelOf },
  { title: t('Seq'), width: 76, from: 560, isNumber: true, cell: ({ message_seq }) => message_seq },
  { title: t('Text'), cell: textOf },
];

const narrowColumns = (): Column<Message>[] => [
  { title: t('Sender and channel'), width: 150, cell: (one) => <div class="lines"><User uid={one.from_uid} />{channelOf(one)}</div> },
  { title: t('Time and text'), cell: (one) => <div class="lines"><time class="muted">{moment(one.timestamp * 1000)}</time><span>{textOf(one)}</span></div> },
];

function Details({ one }: { one: Message }) {
  const mayRead = may('messageContent', 'r');
  return (
    <Panel title={t('Message {0}', one.message_seq)}>
      <Facts of={[
        [t('From'), <User uid={one.from_uid} />],
        [t('Channel'), <ChannelLink id={one.channel_id} type={one.channel_type} />],
        [t('Type'), channelType(one.channel_type)],
        [t('Sent'), fullMoment(one.timestamp * 1000)],
        [t('State'), changeOf(one)],
        [t('Recalled by'), one.revoker && <User uid={one.revoker} />],
        [t('Updated'), one.version && fullMoment(one.updated_at_ms)],
        [t('Version'), one.version],
        [t('Message ID'), <span class="code">{one.message_id}</span>],
        [t('Client message number'), <span class="code">{one.client_msg_no}</span>],
      ]} />
      <p class="links"><a href={at('/monitor/trace', { message_id: one.message_id, channel_id: one.channel_id, channel_type: one.channel_type })}>{t('Recipients and read status')}</a></p>
      <Part title={t('Content')}>
        {mayRead ? <pre>{payloadWhole(one.payload)}</pre> : <p class="empty">{t('Viewing message content requires permission {0}.', 'messageContent:r')}</p>}
      </Part>
      {one.is_stream === 1 && mayRead && <Part title={t('Stream')}><Events message={one} /></Part>}
    </Panel>
  );
}

/** What is searched for in a payload goes as base64. */
const encoded = (text: string) => (text ? btoa(String.fromCharCode(...new TextEncoder().encode(text))) : '');

export function MessagesPage() {
  const filter = {
    // Links of v2 write these two in another way.
    channel_id: param('channel_id') || param('channelId'),
    channel_type: param('channel_type') || param('channelType'),
    from_uid: param('from_uid'),
    message_id: param('message_id'),
    client_msg_no: param('client_msg_no'),
    payload: encoded(param('text')),
  };
  const next = (last?: Message) => withQuery('/cluster/messages', { ...filter, limit: LIMIT, offset_message_id: last?.message_id, offset_message_seq: last?.message_seq });
  const pages = usePages<Message>(next, keyOf, LIMIT);
  const shown = useMemo(columns, []);
  const narrow = useMemo(narrowColumns, []);
  const open = pages.rows.find((row) => keyOf(row) === param('open'));
  const filters = (
    <>
      <TextFilter name="channel_id" label={t('Channel')} />
      <PickFilter name="channel_type" label={t('Type')} options={channelTypes()} />
      <TextFilter name="from_uid" label={t('From')} />
      <TextFilter name="text" label={t('Text')} />
      <TextFilter name="client_msg_no" label={t('Client message number')} />
    </>
  );
  return (
    <Page title={t('Messages')} filters={filters}>
      <Trouble problem={pages.problem} />
      <Gaps errors={pages.errors} />
      <div class="split">
        <Table label={t('Messages')} columns={shown} narrowColumns={narrow} rows={pages.rows} keyOf={keyOf} opens scrolls onEnd={pages.more} isBusy={pages.isBusy} isPartial={isPartial(pages.problem, pages.errors)} empty={t('No messages found.')} />
        {open && <Details key={open.message_id} one={open} />}
      </div>
    </Page>
  );
}
