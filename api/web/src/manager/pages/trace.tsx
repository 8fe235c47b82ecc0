// Where is this message? From what is stored, not from a log of traces: it works for any message, at any time.

import { withQuery } from '../api';
import { useAsk } from '../ask';
import { count, fullMoment } from '../format';
import { at, param } from '../router';
import { ChannelLink, channelTypes } from '../ui/channels';
import { Facts, Gaps, NodeMark, Page, Part, PickFilter, State, TextFilter, Trouble, User } from '../ui/parts';
import { t } from '../words';

/** What can't be told is null. */
type Reader = { uid: string; read: boolean | null; online: boolean | null };

type Found = {
  message_idstr: string;
  client_msg_no: string;
  channel_id: string;
  channel_type: number;
  message_seq: number;
  from_uid: string;
  timestamp: number;
  slot: number;
  leader_id: string;
  recipients: number;
  readers: Reader[];
  /** A node of the release before does not tell. */
  webhook?: 'none' | 'waiting' | 'told' | null;
};

function hasRead(read: Reader['read']) {
  if (read === null) return <span class="muted">{t('unavailable')}</span>;
  return <State is={read ? 'good' : 'off'}>{read ? t('read') : t('unread')}</State>;
}

function isThere(online: Reader['online']): string {
  if (online === null) return t('presence unknown');
  return online ? t('online now') : t('offline now');
}

/** Whether the back end knows of it. */
function webhook(state: Found['webhook']) {
  switch (state) {
    case 'told':
      return t('delivered or dropped');
    case 'waiting':
      return <State is="busy">{t('awaiting delivery')}</State>;
    case 'none':
      return t('not configured');
    case null:
      return t('unavailable');
    default:
      return undefined;
  }
}

function Readers({ found }: { found: Found }) {
  const { readers, recipients } = found;
  if (!readers.length) return <p class="empty">{t('No recipients other than the sender.')}</p>;
  return (
    <>
      <ul class="readers">
        {readers.map(({ uid, read, online }) => (
          <li key={uid}>
            <User uid={uid} />
            {hasRead(read)}
            <span class="muted">{isThere(online)}</span>
          </li>
        ))}
      </ul>
      {recipients > readers.length && <p class="muted">{t('{0} more', count(recipients - readers.length))}</p>}
    </>
  );
}

function Stored({ found }: { found: Found }) {
  const readBy = found.readers.filter(({ read }) => read).length;
  return (
    <article class="found">
      <section class="verdict good">
        <h2>{t('Stored with sequence number {0}.', found.message_seq)}</h2>
        <p>{t('Addressed to {0} recipients.', count(found.recipients))} {found.readers.length > 0 && t('Read by {0} of the {1} recipients shown.', readBy, found.readers.length)}</p>
      </section>
      <Facts of={[
        [t('From'), <User uid={found.from_uid} />],
        [t('Channel'), <ChannelLink id={found.channel_id} type={found.channel_type} />],
        [t('Sent'), fullMoment(found.timestamp < 1e12 ? found.timestamp * 1000 : found.timestamp)],
        [t('Message ID'), <span class="code">{found.message_idstr}</span>],
        [t('Client message number'), <span class="code">{found.client_msg_no}</span>],
        [t('Webhook'), webhook(found.webhook)],
        [t('Stored in'), <><a href={at('/cluster/slots', { open: found.slot })}>{t('Slot {0}', found.slot)}</a> <NodeMark id={found.leader_id} /></>],
      ]} />
      <Part title={t('Recipients')}><Readers found={found} /></Part>
    </article>
  );
}

/** What is found by one set of numbers. */
function Search({ path }: { path: string }) {
  const { data, problem } = useAsk<{ found: Found[]; errors: unknown[] }>(path);
  const isWhole = !data?.errors.length;
  return (
    <>
      <Trouble problem={problem} />
      {!data && !problem && <p class="empty">{t('Searching …')}</p>}
      <Gaps errors={data?.errors} />
      {data?.found.length === 0 && (
        <section class={`verdict ${isWhole ? 'bad' : 'busy'}`}>
          <h2>{isWhole ? t('Message not found.') : t('Not found, but the search was incomplete.')}</h2>
          <p>{isWhole ? t('The message was never acknowledged, or it was sent with no_persist.') : t('The message may be in an unavailable slot. Retry when the slot has recovered.')}</p>
        </section>
      )}
      {data?.found.map((found) => <Stored key={found.message_idstr} found={found} />)}
    </>
  );
}

export function TracePage() {
  // v2's links write the first so.
  const client_msg_no = param('client_msg_no') || param('clientMsgNo');
  const message_id = param('message_id');
  const isAsked = Boolean(client_msg_no || message_id);
  const path = withQuery('/manager/message', { client_msg_no, message_id, channel_id: param('channel_id'), channel_type: param('channel_type') });
  const filters = (
    <>
      <TextFilter name="client_msg_no" label={t('Client message number')} wide />
      <TextFilter name="message_id" label={t('or message ID')} wide />
      <TextFilter name="channel_id" label={t('Channel (optional)')} />
      <PickFilter name="channel_type" label={t('Type')} options={channelTypes()} />
    </>
  );
  return (
    <Page title={t('Message trace')} note={t('Shows whether a message is stored, its recipients and their read status.')} filters={filters}>
      <div class="flow">
        {isAsked ? <Search key={path} path={path} /> : <p class="empty">{t('Enter a message ID or a client_msg_no, which you can find in the client log.')}</p>}
      </div>
    </Page>
  );
}
