// Why did a user not get a message? The operator finds it, picks it, and names the recipient.

import { withQuery } from '../api';
import { useAsk } from '../ask';
import { count, payloadText, timestamp, zonedMoment } from '../format';
import { at, param, query, setParams } from '../router';
import { type Answer, sentence, Verdict } from '../ui/answer';
import { channelIds, ChannelLink, channelTypes } from '../ui/channels';
import { Facts, Gaps, NodeMark, Page, Part, PickFilter, State, TextFilter, Trouble, User } from '../ui/parts';
import { t } from '../words';

/** `null` is unknown. */
type Reader = { uid: string; read: boolean | null; online: boolean | null };

/** A stored message or a rejected send. */
type Attempt = {
  message_idstr: string;
  client_msg_no: string;
  channel_id: string;
  channel_type: number;
  from_uid: string;
  timestamp: number;
  answer: Answer | null;
  payload?: string;
  removal?: 'recalled' | 'deleted' | 'expired' | null;
};

type Found = Attempt & {
  message_seq: number;
  slot: number;
  leader_id: string;
  recipients: number;
  readers: Reader[];
  webhook: 'none' | 'waiting' | 'told' | null;
};

/** Behind a load balancer, a node that runs 0.5.0 may respond. It has only `found` and `errors`. */
type Results = { summary?: Answer; found: Found[]; rejected?: Attempt[]; errors: unknown[] };

/** The characters of a message that the list shows. */
const PREVIEW_MAX = 140;

/** This page, with some parameters changed. */
const here = (changes: Record<string, string | number>) => at('/monitor/trace', { ...Object.fromEntries(query.value), ...changes });

/** A new search ends the choice of a message, and of the channel type that came with it. */
const unpicked = (): Record<string, string> => (param('message_id') ? { message_id: '', channel_type: '' } : {});

function readState(read: Reader['read']) {
  if (read === null) return <span class="muted">{t('not known')}</span>;
  return <State is={read ? 'good' : 'off'}>{read ? t('read') : t('not marked read')}</State>;
}

function presence(online: Reader['online']): string {
  if (online === null) return t('presence unknown');
  return online ? t('online now') : t('offline now');
}

function webhook(state: Found['webhook']) {
  switch (state) {
    case 'told':
      return t('delivered or dropped');
    case 'waiting':
      return <State is="busy">{t('awaiting delivery')}</State>;
    case 'none':
      return t('not configured');
    default:
      return t('unavailable');
  }
}

function content({ removal, payload }: Attempt) {
  return removal ? <State is="off">{t(removal)}</State> : payloadText(payload ?? '').slice(0, PREVIEW_MAX);
}

function Readers({ found }: { found: Found }) {
  const { readers, recipients } = found;
  if (!readers.length) return <p class="empty">{t('No recipients other than the sender.')}</p>;
  return (
    <>
      <ul class="readers">
        {readers.map(({ uid, read, online }) => (
          <li key={uid}>
            <a href={here({ uid })}>{uid}</a>
            {readState(read)}
            <span class="muted">{presence(online)}</span>
          </li>
        ))}
      </ul>
      {recipients > readers.length && <p class="muted">{t('{0} more', count(recipients - readers.length))}</p>}
    </>
  );
}

const commonFacts = (attempt: Attempt): Parameters<typeof Facts>[0]['of'] => [
  [t('From'), <User uid={attempt.from_uid} />],
  [t('Channel'), attempt.channel_id && <ChannelLink id={attempt.channel_id} type={attempt.channel_type} />],
  [t('Sent'), zonedMoment(attempt.timestamp)],
  [t('Content'), content(attempt)],
  [t('Message ID'), <span class="code">{attempt.message_idstr}</span>],
  [t('Client message number'), attempt.client_msg_no && <span class="code">{attempt.client_msg_no}</span>],
];

function Stored({ found }: { found: Found }) {
  return (
    <article class="found">
      {found.answer ? <Verdict answer={found.answer} /> : <p class="note">{t('Enter a recipient, or choose one below.')}</p>}
      <Facts of={[
        ...commonFacts(found),
        [t('Seq'), found.message_seq],
        [t('Webhook'), webhook(found.webhook)],
        [t('Stored in'), <><a href={at('/cluster/slots', { open: found.slot })}>{t('Slot {0}', found.slot)}</a> <NodeMark id={found.leader_id} /></>],
      ]} />
      <Part title={t('Current members')}><Readers found={found} /></Part>
    </article>
  );
}

function Rejected({ attempt }: { attempt: Attempt }) {
  return (
    <article class="found">
      {attempt.answer && <Verdict answer={attempt.answer} />}
      <Facts of={commonFacts(attempt)} />
    </article>
  );
}

/** The results of a search by sender, chat or time, to pick from. */
function Candidates({ attempts }: { attempts: Attempt[] }) {
  return (
    <ul class="attempts" aria-label={t('Messages')}>
      {attempts.toSorted((a, b) => b.timestamp - a.timestamp).map((attempt) => (
        <li key={attempt.message_idstr}>
          <a href={here({ message_id: attempt.message_idstr, channel_id: attempt.channel_id, channel_type: attempt.channel_type || '' })}>
            <span class="muted">{zonedMoment(attempt.timestamp)} · {attempt.from_uid} · {channelIds(attempt).join(' ')}</span>
            <span>{content(attempt)}</span>
            {attempt.answer && <strong>{sentence(attempt.answer.sentence)}</strong>}
          </a>
        </li>
      ))}
    </ul>
  );
}

function Search({ path, isExact }: { path: string; isExact: boolean }) {
  const { data, problem } = useAsk<Results>(path);
  if (problem) return <Trouble problem={problem} />;
  if (!data) return <p class="empty">{t('Searching …')}</p>;
  const { summary, found, rejected = [], errors } = data;
  return (
    <>
      <Gaps errors={errors} />
      {summary && !(isExact && summary.outcome === 'found') && <Verdict answer={summary} />}
      {!summary && !found.length && <p class="empty">{t('No messages found.')}</p>}
      {isExact && found.map((one) => <Stored key={`${one.message_idstr} ${one.message_seq}`} found={one} />)}
      {isExact && rejected.map((attempt) => <Rejected key={attempt.message_idstr} attempt={attempt} />)}
      {!isExact && <Candidates attempts={[...found, ...rejected]} />}
    </>
  );
}

/** The address has Unix seconds, and the field shows the browser's local time. */
function TimeFilter() {
  const seconds = Number(param('time'));
  const local = seconds > 0 && seconds < 2 ** 32 ? timestamp(seconds * 1000).slice(0, 'YYYY-MM-DDThh:mm'.length) : '';
  const apply = (text: string) => text !== local && setParams({ ...unpicked(), time: text && String(new Date(text).getTime() / 1000) });
  return (
    <label class="filter wide">
      <span>{t('Around')}</span>
      <input key={local} type="datetime-local" defaultValue={local} onBlur={(event) => apply(event.currentTarget.value)} onKeyDown={(event) => event.key === 'Enter' && apply(event.currentTarget.value)} />
    </label>
  );
}

export function TracePage() {
  // v2's links write the first so.
  const client_msg_no = param('client_msg_no') || param('clientMsgNo');
  const [message_id, from_uid, channel_id] = [param('message_id'), param('from_uid'), param('channel_id')];
  const isExact = Boolean(client_msg_no || message_id);
  const path = withQuery('/manager/message', { client_msg_no, message_id, from_uid, channel_id, channel_type: param('channel_type'), time: param('time'), uid: param('uid') });
  const filters = (
    <>
      <TextFilter name="from_uid" label={t('From')} resets={unpicked()} />
      <PickFilter name="channel_type" label={t('Type')} options={channelTypes()} />
      <TextFilter name="channel_id" label={t('To (user or group)')} resets={unpicked()} wide />
      <TimeFilter />
      <TextFilter name="uid" label={t('Recipient')} wide />
      <TextFilter name="client_msg_no" label={t('Client message number')} wide />
      <TextFilter name="message_id" label={t('Message ID')} wide />
    </>
  );
  return (
    <Page title={t('Message trace')} note={t('Find a message, and see what became of it for one recipient.')} filters={filters}>
      <div class="flow">
        {isExact || from_uid || channel_id ? <Search key={path} path={path} isExact={isExact} /> : <p class="empty">{t('Enter the sender, the user or group that it was sent to, and roughly when.')}</p>}
      </div>
    </Page>
  );
}
