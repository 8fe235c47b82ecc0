// Small parts that several views show.

import type { Presence } from '../../client/sync';
import { PERSON } from '../api';
import { language } from '../../shared/language';
import { words } from '../words';

const clock = new Intl.DateTimeFormat(language, { hour: '2-digit', minute: '2-digit', hourCycle: 'h23' });
const weekday = new Intl.DateTimeFormat(language, { weekday: 'short' });
const date = new Intl.DateTimeFormat(language, { day: 'numeric', month: 'short' });
const dateWithYear = new Intl.DateTimeFormat(language, { dateStyle: 'medium' });

export const timeOf = (seconds: number): string => clock.format(seconds * 1000);

/** Days between the day of a time and today. */
function daysAgo(seconds: number): number {
  const [then, today] = [new Date(seconds * 1000), new Date()];
  return Math.round((today.setHours(0, 0, 0, 0) - then.setHours(0, 0, 0, 0)) / 86_400_000);
}

export function dayOf(seconds: number): string {
  const ago = daysAgo(seconds);
  if (ago === 0) return words.today;
  return ago === 1 ? words.yesterday : dateWithYear.format(seconds * 1000);
}

/** As short as the list wants it. */
export function shortTime(seconds: number): string {
  const ago = daysAgo(seconds);
  if (ago <= 0) return timeOf(seconds);
  if (ago === 1) return words.yesterday;
  return (ago < 7 ? weekday : date).format(seconds * 1000);
}

export function presenceText({ online, last_seen: seconds }: Presence): string {
  if (online) return words.isOnline;
  return seconds ? words.lastSeen(dayOf(seconds), timeOf(seconds)) : words.isAway;
}

const PATHS = {
  back: 'M15 5l-7 7 7 7',
  close: 'M6 6l12 12M18 6L6 18',
  down: 'M12 5v14M6 13l6 6 6-6',
  leave: 'M14 4h5v16h-5M4 12h11M11 8l4 4-4 4',
  more: 'M5 12h1M11.5 12h1M18 12h1',
  muted: 'M6 17v-6a6 6 0 0 1 .6-2.6M9.5 5.5A6 6 0 0 1 18 11v3M4 17h13M10 20h4M4 4l16 16',
  people: 'M9 11a3.5 3.5 0 1 0 0-7 3.5 3.5 0 0 0 0 7zM2.5 20a6.5 6.5 0 0 1 13 0M16 4.5a3.5 3.5 0 0 1 0 6.5M18 14a6.5 6.5 0 0 1 3.5 6',
  picture: 'M4 5h16v14H4zM4 16l5-5 4 4 3-3 4 4M15.5 9.5h.01',
  pinned: 'M8 4h8M9.5 4v6L6 15h12l-3.5-5V4M12 15v6',
  save: 'M5 13l4 4L19 7',
  search: 'M11 17.5a6.5 6.5 0 1 0 0-13 6.5 6.5 0 0 0 0 13zM16 16l4 4',
  send: 'M5 12h14M13 6l6 6-6 6',
  slowly: 'M4 7h7M4 12h12M4 17h4M12 17h.01M16 17h.01M20 17h.01',
};

export function Icon({ name }: { name: keyof typeof PATHS }) {
  return <svg class="icon" viewBox="0 0 24 24" aria-hidden="true"><path d={PATHS[name]} /></svg>;
}

/** A button that shows a sign only. */
export function Sign({ icon, label, onClick }: { icon: keyof typeof PATHS; label: string; onClick: () => void }) {
  return <button type="button" class="sign" aria-label={label} title={label} onClick={onClick}><Icon name={icon} /></button>;
}

/** An icon that shows a state. */
export function Flag({ icon, label }: { icon: keyof typeof PATHS; label: string }) {
  return <span class="flag" role="img" aria-label={label} title={label}><Icon name={icon} /></span>;
}

/** A name always has the same colour. */
function hueOf(name: string): number {
  return [...name].reduce((hash, letter) => (hash * 31 + (letter.codePointAt(0) ?? 0)) % 3600, 7) / 10;
}

export function Face({ name, type, isOnline }: { name: string; type: number; isOnline?: boolean }) {
  const [letter = '?'] = name;
  return (
    <span class={type === PERSON ? 'face' : 'face group'} style={{ '--hue': String(hueOf(name)) }} aria-hidden="true">
      {letter.toUpperCase()}
      {isOnline && <i class="dot" />}
    </span>
  );
}
