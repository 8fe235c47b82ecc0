// What a message holds: its payload read, and made. Whatever others send is data to show, never markup.

import { isExpired, type Message, payloadOf as fieldsOf, streamTextOf } from '../client/sync';

/** The bit of `setting` that marks a message whose text comes in events. */
const STREAM = 2;
const TEXT = 1;
const IMAGE = 2;
/** Pictures come within the message; an address elsewhere would tell its owner who looks. */
const PICTURE = /^data:image\/(png|jpeg|gif|webp);base64,[A-Za-z0-9+/=]+$/;
/** Sides of a picture that says nothing usable of them. */
const SIDE = 240;
const SIDE_MAX = 10_000;

export type Picture = { url: string; width: number; height: number };

export type Content =
  | { kind: 'text'; text: string }
  | ({ kind: 'picture' } & Picture)
  | { kind: 'removed'; isRecalled: boolean }
  | { kind: 'other'; type: string };

const side = (value: unknown): number => (typeof value === 'number' && value >= 1 && value <= SIDE_MAX ? value : SIDE);

/** A field of a payload as text. `String` throws for an object such as `{"toString":0}`, which any sender can write. */
export const textOf = (value: unknown): string => (typeof value === 'object' ? '' : String(value ?? ''));

export function contentOf(payload: unknown): Content {
  const { type, content, url, width, height } = (payload ?? {}) as Record<string, unknown>;
  if (type === TEXT) return { kind: 'text', text: textOf(content) };
  if (type === IMAGE && typeof url === 'string' && PICTURE.test(url)) {
    return { kind: 'picture', url, width: side(width), height: side(height) };
  }
  return { kind: 'other', type: textOf(type) || '?' };
}

export function payloadOf(content: Content): object {
  if (content.kind === 'picture') return { type: IMAGE, url: content.url, width: content.width, height: content.height };
  return { type: TEXT, content: content.kind === 'text' ? content.text : '' };
}

export const isStream = (message: Message): boolean => (message.setting & STREAM) !== 0;

/** Decoding a picture on every render would be slow. A change replaces the message object. */
const decoded = new WeakMap<Message, Content>();

/** The content of a stored message; that of a stream is what its events have written so far. */
export function storedContent(message: Message): Content {
  if (message.is_deleted || isExpired(message)) return { kind: 'removed', isRecalled: false };
  if (message.revoke) return { kind: 'removed', isRecalled: true };
  if (isStream(message)) return { kind: 'text', text: streamTextOf(message) };
  const content = decoded.get(message) ?? contentOf(fieldsOf(message));
  decoded.set(message, content);
  return content;
}
