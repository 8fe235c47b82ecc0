// Validates what the user has typed. Each check returns the problem, or an empty string.
// No field has a `maxLength`, because a browser would cut a paste to it without notice.

import { words } from './words';

/** The server's limits, in bytes. */
const NAME_SIZE_MAX = 64;
const STREAM_SIZE_MAX = 2048;
/** The server's limit, in characters. */
const QUERY_MAX = 256;
/** These keep a login, a message or edit, and a viewer's message within the server's limits, at three bytes per character. */
const PASSWORD_MAX = 200;
const TEXT_MAX = 8000;
const ROOM_TEXT_MAX = 1000;

export const sizeOf = (text: string): number => new TextEncoder().encode(text).length;

const checkLength = (max: number) => (text: string): string => (text.length > max ? words.tooLong(text.length, max) : '');

export const checkPassword = checkLength(PASSWORD_MAX);
export const checkQuery = checkLength(QUERY_MAX);
export const checkText = checkLength(TEXT_MAX);
export const checkRoomText = checkLength(ROOM_TEXT_MAX);

export const checkName = (name: string): string => (/\p{Cc}/u.test(name) || sizeOf(name) > NAME_SIZE_MAX ? words.badName : '');

export const checkStream = (text: string): string => (sizeOf(text) > STREAM_SIZE_MAX ? words.streamTooLong(sizeOf(text), STREAM_SIZE_MAX) : '');
