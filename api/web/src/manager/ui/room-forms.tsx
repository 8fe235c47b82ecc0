// The forms that change a room: its settings, and kicks. The dry run validates the ranges.

import { useState } from 'preact/hooks';
import { span } from '../format';
import { t } from '../words';
import { type Act, ActButton } from './act';
import { describeUsers, namesIn } from './members';

export type RoomSettings = { rate: number; slow_mode: number; muted: number; backlog: number; has_secret: number };
type NumberField = 'rate' | 'slow_mode' | 'backlog' | 'muted';

const RIGHT = 'channelChange';
const DEFAULTS: RoomSettings = { rate: 20, slow_mode: 0, muted: 0, backlog: 0, has_secret: 0 };
/** The bar durations on offer, in seconds. */
const DURATIONS = [60, 600, 3600, 86_400, 7 * 86_400, 30 * 86_400];

function Checkbox({ label, checked, onChange }: { label: string; checked: boolean; onChange: (checked: boolean) => void }) {
  return (
    <label class="pick">
      <input type="checkbox" checked={checked} onChange={(event) => onChange(event.currentTarget.checked)} />
      {label}
    </label>
  );
}

/** Sends only the edited fields, so that concurrent changes to the others survive. Without `saved`, it creates the room. */
export function SettingsForm({ id, saved }: { id: string; saved: RoomSettings | undefined }) {
  const current = saved ?? DEFAULTS;
  const [edits, setEdits] = useState<Partial<Record<NumberField, string>>>({});
  /** `undefined` keeps the secret, and an empty one removes it. */
  const [secret, setSecret] = useState<string>();
  const text = (name: NumberField) => edits[name] ?? String(current[name]);
  const edit = (name: NumberField, value: string) => setEdits({ ...edits, [name]: value });
  const changed = (Object.keys(edits) as NumberField[]).filter((name) => text(name) !== String(current[name]));
  const isValid = changed.every((name) => /^\d{1,9}$/.test(text(name)));
  const act: Act = {
    title: saved ? t('Update room {0}', id) : t('Create room {0}', id),
    verb: saved ? t('Save') : t('Create'),
    path: '/manager/room',
    body: { channel_id: id, ...Object.fromEntries(changed.map((name) => [name, Number(text(name))])), secret },
    right: RIGHT,
    isPlanned: true,
    onDone: () => {
      setEdits({});
      setSecret(undefined);
    },
  };
  const field = (name: NumberField, label: string) => (
    <label>
      <span>{label}</span>
      <input inputMode="numeric" autocomplete="off" value={text(name)} onInput={(event) => edit(name, event.currentTarget.value.trim())} />
    </label>
  );
  return (
    <>
      <div class="fields">
        {field('rate', t('Messages per second (1–1,000)'))}
        {field('slow_mode', t('Slow mode (0–3,600 s)'))}
        {field('backlog', t('Backlog (0–50 messages)'))}
        <label>
          <span>{t('New secret (16–256 bytes)')}</span>
          <input type="password" autocomplete="new-password" disabled={secret === ''} value={secret ?? ''} onInput={(event) => setSecret(event.currentTarget.value || undefined)} />
        </label>
      </div>
      <p class="links">
        <Checkbox label={t('Mute all viewers')} checked={text('muted') === '1'} onChange={(checked) => edit('muted', checked ? '1' : '0')} />
        {(current.has_secret > 0 || secret === '') && <Checkbox label={t('Remove the secret')} checked={secret === ''} onChange={(checked) => setSecret(checked ? '' : undefined)} />}
      </p>
      {!isValid && <p class="trouble" role="alert">{t('Enter whole numbers.')}</p>}
      <p class="acts"><ActButton act={act} isOff={!isValid || (!!saved && !changed.length && secret === undefined)} /></p>
    </>
  );
}

export function KickForm({ id }: { id: string }) {
  const [text, setText] = useState('');
  const [seconds, setSeconds] = useState(600);
  const uids = namesIn(text);
  const act: Act = {
    title: t('Kick {0} from room {1}', describeUsers(uids), id),
    verb: t('Kick out'),
    path: '/manager/room/kick',
    body: { channel_id: id, uids, seconds },
    right: RIGHT,
    effect: seconds ? t('They will be unable to rejoin for {0}.', span(seconds)) : t('Existing bars will be lifted, so they can rejoin immediately.'),
    isPlanned: true,
    isHarsh: true,
    onDone: () => setText(''),
  };
  return (
    <>
      <textarea rows={2} placeholder={t('User IDs, separated by commas or newlines')} aria-label={t('Users to kick')} value={text} spellcheck={false} onInput={(event) => setText(event.currentTarget.value)} />
      <p class="acts">
        <select aria-label={t('Bar duration')} value={seconds} onChange={(event) => setSeconds(Number(event.currentTarget.value))}>
          {DURATIONS.map((duration) => <option key={duration} value={duration}>{t('Bar for {0}', span(duration))}</option>)}
          <option value={0}>{t('No bar (lifts existing bars)')}</option>
        </select>
        <ActButton act={act} isOff={!uids.length} />
      </p>
    </>
  );
}
