// What the page knows of chats: who with, how far they are read, and the lines that are loaded.

import type { Address, Conversation, Extra, Stored } from './api';
import { type Content, isStream, storedContent, wantsReceipt } from './content';

/** Lines that a chat keeps while nobody looks at older ones. */
const LINES_MAX = 1000;

export type Line = {
  /** 0 until the server has answered. */
  seq: number;
  /** The message ID; empty until then. */
  id: string;
  clientNo: string;
  from: string;
  content: Content;
  /** Unix seconds. */
  time: number;
  state: 'sending' | 'sent' | 'failed';
  /** The code with which the server refused it. */
  reason?: number;
  /** Text is still coming: `whole` if every event of it was heard, else the history has to be asked. */
  stream?: 'whole' | 'partial';
  /** It was sent as a stream, and so cannot be edited. */
  isStream?: boolean;
  isEdited?: boolean;
  wantsReceipt?: boolean;
};

export type Chat = Address & {
  /** The server has told how far it is read. */
  isKnown: boolean;
  /** Seq of the last message, of the last one that the user has read, and up to where the server knows that. */
  last: number;
  read: number;
  saved: number;
  /** The newest line, for the list. */
  newest?: Line | undefined;
  /** A run of seqs without a hole; what waits for its answer stands at the end. */
  lines: Line[];
  /** All from the first message on is loaded. */
  isWhole: boolean;
  /** Changes and reader counts, by seq. */
  extras: Map<number, Extra>;
  readCounts: Map<number, number>;
  /** Each user's emoji, by message ID. */
  reactions: Map<string, Map<string, string>>;
  /** Positions in the feeds. */
  cursors: { extras: number; reactions: number };
  /** The message of the user's latest read receipt. */
  receipt: { seq: number; id: string };
  /** The first message that was unread when the chat was opened. */
  firstUnread: number;
  /** What is typed and not sent. */
  draft: string;
};

export const keyOf = ({ id, type }: Address): string => `${type}/${encodeURIComponent(id)}`;
export const unreadOf = (chat: Chat): number => (chat.isKnown ? Math.max(0, chat.last - chat.read) : 0);

/** The last message that is loaded. */
export const lastLoaded = (chat: Chat): number => chat.lines.findLast((line) => line.seq > 0)?.seq ?? 0;

const newChat = ({ id, type }: Address): Chat => ({
  id, type, isKnown: false, last: 0, read: 0, saved: 0, lines: [], isWhole: false, firstUnread: 0, draft: '',
  extras: new Map(), readCounts: new Map(), reactions: new Map(), cursors: { extras: 0, reactions: 0 }, receipt: { seq: 0, id: '' },
});

export class Chats {
  private readonly all = new Map<string, Chat>();

  /** The chat, made if it is new. */
  of({ id, type }: Address): Chat {
    const key = keyOf({ id, type });
    const chat = this.all.get(key) ?? newChat({ id, type });
    this.all.set(key, chat);
    return chat;
  }

  find(address: Address): Chat | undefined {
    return this.all.get(keyOf(address));
  }

  /** Those with the newest message first. */
  sorted(): Chat[] {
    return [...this.all.values()].filter((chat) => chat.newest).sort((a, b) => (b.newest?.time ?? 0) - (a.newest?.time ?? 0));
  }

  /** Those whose read position has to be fetched. */
  unknown(): Chat[] {
    return [...this.all.values()].filter((chat) => !chat.isKnown);
  }

  /** Where a line waits for its answer. */
  waitingFor(clientNo: string): Chat | undefined {
    return [...this.all.values()].find((chat) => chat.lines.some((line) => line.seq === 0 && line.clientNo === clientNo));
  }

  forget(chat: Chat): void {
    this.all.delete(keyOf(chat));
  }

  unread(): number {
    return [...this.all.values()].reduce((sum, chat) => sum + unreadOf(chat), 0);
  }

  /** How far each chat is. */
  positions(): Map<string, number> {
    return new Map([...this.all].map(([key, chat]) => [key, chat.last]));
  }

  /**
   * Takes the server's list over. What it does not name is gone from the list, but not what something waits for or
   * has come to since `asked`, the positions when the list was asked for.
   */
  take(list: Conversation[], asked: Map<string, number>): void {
    const named = new Set(list.map((told) => keyOf({ id: told.channel_id, type: told.channel_type })));
    for (const [key, chat] of this.all) {
      const isIdle = asked.get(key) === chat.last && chat.lines.every((line) => line.seq > 0);
      if (isIdle && !named.has(key)) Object.assign(chat, { newest: undefined, read: chat.last });
    }
    for (const told of list) summarize(this.of({ id: told.channel_id, type: told.channel_type }), told);
  }
}

/** Positions only move on: an answer may be older than what was heard since it was asked for. */
export function summarize(chat: Chat, told: Conversation): void {
  chat.isKnown = true;
  chat.last = Math.max(chat.last, told.last_msg_seq);
  // Seqs may have gaps, so only the server can count the unread messages.
  chat.read = Math.max(chat.read, told.readed_to_msg_seq, told.last_msg_seq - told.unread);
  chat.saved = Math.max(chat.saved, told.readed_to_msg_seq);
  const newest = told.recents?.[0];
  if (newest) setNewest(chat, lineOf(newest));
}

/** What waits for its answer is newer than all that has a seq. */
function setNewest(chat: Chat, line: Line): void {
  if (!chat.newest?.seq || !line.seq || line.seq >= chat.newest.seq) chat.newest = line;
}

/** Notes a message that somebody has just written. Who writes has read all before it. */
export function hear(chat: Chat, line: Line, isOwn: boolean): void {
  // The seqs in between are missed messages or a gap.
  if (!isOwn && line.seq > chat.last + 1) chat.isKnown = false;
  chat.last = Math.max(chat.last, line.seq);
  if (isOwn) Object.assign(chat, { read: Math.max(chat.read, line.seq), saved: Math.max(chat.saved, line.seq) });
  setNewest(chat, line);
}

/** Adds lines, each once. */
export function merge(chat: Chat, added: Line[]): void {
  for (const line of added) {
    const place = chat.lines.findIndex((l) => (l.clientNo && l.clientNo === line.clientNo) || (l.seq > 0 && l.seq === line.seq));
    if (place < 0) chat.lines.push(line);
    else chat.lines[place] = line;
  }
  // The sort is stable: what waits keeps its order.
  chat.lines.sort((a, b) => (a.seq || Infinity) - (b.seq || Infinity) || 0);
  const newest = chat.lines.at(-1);
  if (newest) setNewest(chat, newest);
}

/** Keeps the newest lines only; scrolling brings the others again. */
export function shorten(chat: Chat): void {
  if (chat.lines.length <= LINES_MAX) return;
  chat.lines.splice(0, chat.lines.length - LINES_MAX);
  chat.isWhole = false;
}

/** Lines before a hole go; scrolling brings them again, with what is missing. */
export function cutAtHole(chat: Chat): void {
  const hole = chat.lines.findLastIndex(({ seq }, place) => place > 0 && seq > 0 && seq - (chat.lines[place - 1]?.seq ?? 0) > 1);
  if (hole < 0) return;
  chat.lines.splice(0, hole);
  chat.isWhole = false;
}

/** Changes a line wherever it stands. */
export function change(chat: Chat, clientNo: string, by: (line: Line) => Line): void {
  const place = chat.lines.findIndex((line) => line.clientNo === clientNo);
  const known = chat.lines[place] ?? (chat.newest?.clientNo === clientNo ? chat.newest : undefined);
  if (!known) return;
  const line = by(known);
  if (place >= 0) chat.lines[place] = line;
  if (chat.newest?.clientNo === clientNo) chat.newest = line;
}

export function lineOf(stored: Stored): Line {
  const isOpen = isStream(stored) && !stored.end && !stored.event_meta?.completed;
  return {
    seq: stored.message_seq,
    id: stored.message_idstr,
    clientNo: stored.client_msg_no,
    from: stored.from_uid,
    content: storedContent(stored),
    time: stored.timestamp,
    state: 'sent',
    isStream: isStream(stored),
    isEdited: stored.version !== undefined,
    wantsReceipt: wantsReceipt(stored),
    ...(isOpen && { stream: 'partial' }),
  };
}
