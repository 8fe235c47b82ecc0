// The retention policy of the cluster or of a channel. Saving first shows what the policy would delete.

import { useState } from 'preact/hooks';
import { call, withQuery } from '../api';
import { useAsk } from '../ask';
import { count, span } from '../format';
import { t } from '../words';
import { type Act, ActButton } from './act';
import { PERSON } from './channels';
import { Trouble } from './parts';

type Policy = { max_age: number; max_count: number; inherit?: number };
type Channel = { channel_id: string; channel_type: number; login_uid?: string };
type Effect = { channel_count: number; message_count: number; complete: boolean; channels: (Channel & { message_count: number })[] };

const CLUSTER = '/cluster/retention';
const CHANNEL = '/channel/retention';
const EVERY_MS = 10_000;
const DAY = 86_400;
const units = (): [number, string][] => [[DAY, t('days')], [3600, t('hours')], [60, t('minutes')], [1, t('seconds')]];

/** The routes name a person channel by its two users, not by its stored ID. */
function addressOf(stored: Channel): Channel {
  const [login_uid, channel_id] = stored.channel_id.split('@');
  return stored.channel_type === PERSON && channel_id ? { ...stored, login_uid, channel_id } : stored;
}

const nameOf = ({ channel_id, login_uid }: Channel) => (login_uid ? `${login_uid} ↔ ${channel_id}` : channel_id);

const AGENT = 11;

/** A user's or agent's own lists hold no messages, and a command channel follows the policy of its channel. */
export const hasPolicy = (id: string, type: number): boolean => (![PERSON, AGENT].includes(type) || id.includes('@')) && !id.endsWith('____cmd');

function describe({ max_age, max_count }: Policy): string {
  if (max_age && max_count) return t('Messages are kept for {0}, up to the newest {1} per channel.', span(max_age), count(max_count));
  if (max_age) return t('Messages are kept for {0}.', span(max_age));
  return max_count ? t('Messages are kept up to the newest {0} per channel.', count(max_count)) : t('Messages are kept forever.');
}

async function preview({ max_age, max_count }: Policy, channel: Channel | undefined) {
  const effect = await call<Effect>(withQuery('/manager/retention/preview', { max_age, max_count, ...channel }));
  const total = (value: number) => (effect.complete ? count(value) : t('at least {0}', count(value)));
  return (
    <>
      <p>{describe({ max_age, max_count })}</p>
      <p><strong>{t('Messages to delete now: {0}', total(effect.message_count))}</strong></p>
      {!effect.complete && <p>{t('The preview did not scan all channels.')}</p>}
      {!channel && effect.channel_count > 0 && (
        <>
          <p>{t('Channels affected: {0}. The largest:', total(effect.channel_count))}</p>
          <ul class="affected">
            {effect.channels.map((one) => <li key={`${one.channel_type}/${one.channel_id}`}><span>{nameOf(addressOf(one))}</span> {count(one.message_count)}</li>)}
          </ul>
        </>
      )}
      <p class="muted">{t('Deleted messages cannot be restored, even by relaxing the policy.')}</p>
    </>
  );
}

/** A limit as typed: 0 if empty, and NaN unless it is a whole number that JSON keeps exact. */
function limitOf(text: string, unit = 1): number {
  const value = Number(text) * unit;
  return /^\s*\d*\s*$/.test(text) && Number.isSafeInteger(value) ? value : NaN;
}

function Form({ saved, channel }: { saved: Policy; channel: Channel | undefined }) {
  const [unit, setUnit] = useState(units().find(([seconds]) => saved.max_age % seconds === 0)?.[0] ?? DAY);
  const [age, setAge] = useState(String(saved.max_age / unit || ''));
  const [messages, setMessages] = useState(String(saved.max_count || ''));
  const policy = { max_age: limitOf(age, unit), max_count: limitOf(messages) };
  const isValid = !Number.isNaN(policy.max_age + policy.max_count);
  const isSaved = !saved.inherit && policy.max_age === saved.max_age && policy.max_count === saved.max_count;
  const save: Act = {
    title: channel ? t('Set the retention policy of {0}', nameOf(channel)) : t('Set the retention policy of the cluster'),
    verb: t('Save'),
    path: channel ? CHANNEL : CLUSTER,
    body: { ...channel, ...policy },
    right: 'retention',
    isHarsh: true,
    preview: () => preview(policy, channel),
  };
  const inherit: Act | undefined = channel && {
    ...save,
    title: t('Apply the cluster policy to {0}', nameOf(channel)),
    body: { ...channel, inherit: 1 },
    preview: async () => preview(await call<Policy>(CLUSTER), channel),
  };
  const field = (value: string, set: (text: string) => void) => (
    <input inputMode="numeric" autocomplete="off" placeholder={t('unlimited')} value={value} onInput={(event) => set(event.currentTarget.value)} />
  );
  return (
    <>
      <div class="policy">
        <label><span>{t('Maximum age')}</span>{field(age, setAge)}</label>
        <select aria-label={t('Unit')} value={unit} onChange={(event) => setUnit(Number(event.currentTarget.value))}>
          {units().map(([seconds, name]) => <option key={seconds} value={seconds}>{name}</option>)}
        </select>
        <label><span>{t('Maximum count')}</span>{field(messages, setMessages)}</label>
      </div>
      {!isValid && <p class="trouble" role="alert">{t('Enter whole numbers, or leave a field empty for no limit.')}</p>}
      <p class="acts">
        <ActButton act={save} isOff={!isValid || isSaved}>{t('Preview and save …')}</ActButton>
        {inherit && !saved.inherit && <ActButton act={inherit}>{t('Use the cluster policy …')}</ActButton>}
      </p>
    </>
  );
}

/** Without a channel, the cluster's policy. */
export function Retention({ of }: { of?: Channel }) {
  const channel = of && addressOf(of);
  const { data, problem } = useAsk<Policy>(channel ? withQuery(CHANNEL, channel) : CLUSTER, EVERY_MS);
  const source = data?.inherit ? t('Inherited from the cluster.') : t('Overrides the cluster policy.');
  return (
    <>
      <Trouble problem={problem} />
      {data && <p>{describe(data)} <span class="muted">{channel ? source : t('Applies to channels without their own policy.')}</span></p>}
      {data && <Form key={JSON.stringify(data)} saved={data} channel={channel} />}
    </>
  );
}
