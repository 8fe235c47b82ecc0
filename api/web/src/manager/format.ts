// Numbers, sizes, times and spans as people read them.

import { isChinese } from '../shared/language';
import { t } from './words';

const locale = isChinese ? 'zh-CN' : navigator.language.startsWith('en') ? navigator.language : 'en';
const whole = new Intl.NumberFormat(locale, { maximumFractionDigits: 0 });
const fine = new Intl.NumberFormat(locale, { maximumFractionDigits: 1 });
const finer = new Intl.NumberFormat(locale, { maximumSignificantDigits: 2 });
const clock = new Intl.DateTimeFormat(locale, { hour: '2-digit', minute: '2-digit', second: '2-digit', hourCycle: 'h23' });
const day = new Intl.DateTimeFormat(locale, { month: 'short', day: 'numeric', hour: '2-digit', minute: '2-digit', hourCycle: 'h23' });
const date = new Intl.DateTimeFormat(locale, { month: 'short', day: 'numeric' });
const minute = new Intl.DateTimeFormat(locale, { hour: '2-digit', minute: '2-digit', hourCycle: 'h23' });
const full = new Intl.DateTimeFormat(locale, { dateStyle: 'medium', timeStyle: 'medium', hourCycle: 'h23' });
const zoned = new Intl.DateTimeFormat(locale, { year: 'numeric', month: 'short', day: 'numeric', hour: '2-digit', minute: '2-digit', second: '2-digit', hourCycle: 'h23', timeZoneName: 'shortOffset' });

/** Stands where there is nothing to tell. */
export const NONE = '–';

type Number = number | null | undefined;

export function count(value: Number): string {
  if (value === null || value === undefined) return NONE;
  if (value === 0 || value >= 100) return whole.format(value);
  return value >= 1 ? fine.format(value) : finer.format(value);
}

/** Steps by a factor up to the largest unit that leaves 1 or more. */
function scaled(value: Number, units: string[], factor: number): string {
  if (value === null || value === undefined) return NONE;
  let [rest, place] = [value, 0];
  while (Math.abs(rest) >= factor && place < units.length - 1) {
    rest /= factor;
    place += 1;
  }
  return `${count(Math.abs(rest) < 10 ? Math.round(rest * 10) / 10 : Math.round(rest))} ${units[place]}`;
}

export const bytes = (value: Number): string => scaled(value, ['B', 'KiB', 'MiB', 'GiB', 'TiB'], 1024);
export const microseconds = (value: Number): string => scaled(value, ['µs', 'ms', 's'], 1000);
export const percent = (value: Number): string => (value === null || value === undefined ? NONE : `${count(value)} %`);

/** A span in its two largest units. */
export function span(seconds: Number): string {
  if (seconds === null || seconds === undefined) return NONE;
  const units: [number, string][] = [[86_400, t('d')], [3600, t('h')], [60, t('min')], [1, t('s')]];
  const from = units.findIndex(([size]) => seconds >= size);
  if (from < 0) return `0 ${t('s')}`;
  let rest = Math.floor(seconds);
  return units.slice(from, from + 2).map(([size, name]) => {
    const many = Math.floor(rest / size);
    rest %= size;
    return many ? `${many} ${name}` : '';
  }).filter(Boolean).join(' ');
}

/** A span that the API has formatted, such as `1h2m3s`. */
export function duration(text: string): string {
  if (!/^(\d+[ydhms])+$/.test(text)) return text;
  const sizes: Record<string, number> = { y: 365 * 86_400, d: 86_400, h: 3600, m: 60, s: 1 };
  return span([...text.matchAll(/(\d+)(\D)/g)].reduce((sum, [, many, unit = '']) => sum + Number(many) * (sizes[unit] ?? 0), 0));
}

/** A time in ms: the clock alone for one of today. */
export function moment(ms: Number): string {
  if (!ms) return NONE;
  const isToday = new Date(ms).toDateString() === new Date().toDateString();
  return (isToday ? clock : day).format(ms);
}

/** A time in ms below a chart with lines so many seconds apart: the day where it begins, else the clock. */
export function tick(ms: number, step: number): string {
  const at = new Date(ms);
  if (at.getHours() === 0 && at.getMinutes() === 0 && at.getSeconds() === 0) return date.format(at);
  return (step < 60 ? clock : minute).format(at);
}

export const fullMoment = (ms: Number): string => (ms ? full.format(ms) : NONE);
export const zonedMoment = (ms: Number): string => (ms ? zoned.format(ms) : NONE);

/** A time in ms. Older releases send only `serverText`, which is in the node's time zone. */
export function momentOr(ms: number | undefined, serverText: string | undefined): string {
  if (ms !== undefined) return moment(ms);
  return serverText ? t('{0} (node time)', serverText) : NONE;
}

/** RFC 3339 with milliseconds, in the browser's time zone. */
export function timestamp(ms: number): string {
  const offset = -new Date(ms).getTimezoneOffset();
  const hoursAndMinutes = new Date(Math.abs(offset) * 60_000).toISOString().slice(11, 16);
  return new Date(ms + offset * 60_000).toISOString().replace('Z', `${offset < 0 ? '-' : '+'}${hoursAndMinutes}`);
}

/** Times of older routes are in ns, which come as text. */
export const fromNs = (ns: string | number | undefined): number => Math.round(Number(ns ?? 0) / 1e6);

/** The text in a payload, which is base64: what a text message says, else the bytes as UTF-8. */
export function payloadText(base64: string): string {
  let text: string;
  try {
    text = new TextDecoder().decode(Uint8Array.from(atob(base64), (c) => c.charCodeAt(0)));
  } catch {
    return base64;
  }
  try {
    const content = JSON.parse(text) as { type?: unknown; content?: unknown } | null;
    return content?.type === 1 && typeof content.content === 'string' ? content.content : text;
  } catch {
    return text;
  }
}

/** The whole payload as it was sent. */
export function payloadWhole(base64: string): string {
  try {
    return new TextDecoder().decode(Uint8Array.from(atob(base64), (c) => c.charCodeAt(0)));
  } catch {
    return base64;
  }
}
