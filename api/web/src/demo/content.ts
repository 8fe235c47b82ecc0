// What a message holds: its payload read, and made. Whatever others send is data to show, never markup.

import type { Stored } from './api';

/** The bit of `setting` that marks a message whose text comes in events. */
const STREAM = 2;
/** The bit of `setting` that requests read receipts. */
const RECEIPT = 0x80;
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

/** Text in base64. */
export function decode(base64: string): string {
  return new TextDecoder().decode(Uint8Array.from(atob(base64), (byte) => byte.charCodeAt(0)));
}

export const isStream = (stored: Stored): boolean => (stored.setting & STREAM) !== 0;
export const wantsReceipt = (stored: Stored): boolean => (stored.setting & RECEIPT) !== 0;

/** The content of a stored message; that of a stream is what its events have written so far. */
export function storedContent(stored: Stored): Content {
  if (stored.is_deleted || stored.revoke) return { kind: 'removed', isRecalled: !stored.is_deleted };
  if (isStream(stored)) return { kind: 'text', text: decode(stored.stream_data ?? '') };
  try {
    return contentOf(JSON.parse(decode(stored.payload)));
  } catch {
    return contentOf(undefined);
  }
}
