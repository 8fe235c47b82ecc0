// Payloads and IDs. "Bytes" are strings with one character per byte, as `atob` returns them.

import type { Message } from './types';

const toHex = (byte: number) => byte.toString(16).padStart(2, '0');

export const toBytes = (text: string): string => Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join('');

function fromBytes(bytes: string): string {
  if (typeof TextDecoder !== 'undefined') return new TextDecoder().decode(new Uint8Array(bytes.length).map((_, at) => bytes.charCodeAt(at)));
  // React Native has no `TextDecoder`.
  return bytes.replace(/[\x80-\xff]+/g, (run) => {
    try {
      return decodeURIComponent(Array.from(run, (byte) => `%${toHex(byte.charCodeAt(0))}`).join(''));
    } catch {
      return '\ufffd';
    }
  });
}

/** 128 random bits. They need not be secret, so React Native can do without `crypto`. */
export function randomId(): string {
  const bytes = new Uint8Array(16);
  const random = typeof crypto === 'undefined' ? bytes.map(() => Math.random() * 256) : crypto.getRandomValues(bytes);
  return Array.from(random, toHex).join('');
}

export const encodePayload = (payload: object): string => btoa(toBytes(JSON.stringify(payload)));

/** The fields of a JSON text, or none if it is invalid. */
export function fieldsOf<T>(json: string): Partial<T> {
  try {
    return Object(JSON.parse(json));
  } catch {
    return {};
  }
}

/** The payload's fields, or none if it is not JSON. A sender can put anything in them. */
export function payloadOf(message: { payload: string }): Record<string, unknown> {
  try {
    return fieldsOf(fromBytes(atob(message.payload)));
  } catch {
    return {};
  }
}

export const streamTextOf = (message: Message): string => fromBytes(atob(message.stream_data ?? ''));
