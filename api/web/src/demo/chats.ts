// The sync client's chats as the views show them, with what only this page knows, such as what it has shown.

import { type Chat as Synced, hasOlder, keyOf as syncKeyOf, type Message, type Outgoing, type SyncClient } from '../client/sync';
import { type Address, addressOf, LIVE, named } from './api';
import { type Content, contentOf, isStream, storedContent } from './content';

export type Line = {
  /** 0 while it is in the outbox. */
  seq: number;
  /** The message ID; empty until then. */
  id: string;
  clientNo: string;
  from: string;
  content: Content;
  /** Unix seconds. */
  time: number;
  state: 'sending' | 'sent' | 'failed';
  /** A line has one of these. */
  message?: Message;
  outgoing?: Outgoing;
  /** Set while more text may follow. */
  stream?: 'active' | 'stalled';
};

export const keyOf = ({ id, type }: Address): string => `${type}/${encodeURIComponent(id)}`;

export function lineOf(message: Message): Line {
  const { message_seq: seq, message_idstr: id, client_msg_no: clientNo, timestamp: time } = message;
  // An evicted user's messages are deleted, and the uid may have a new owner.
  const from = message.is_deleted ? '' : message.from_uid;
  const isUnfinished = isStream(message) && !message.end && !message.event_meta?.completed;
  const stream = !isUnfinished ? undefined : message.stalled ? 'stalled' : 'active';
  return { seq, id, clientNo, from, time, content: storedContent(message), state: 'sent', message, stream };
}

export class Chat {
  /** The first message that was unread when the chat was opened. */
  firstUnread = 0;
  /** The last messages that this page has marked as read, and sent a receipt for. */
  seen: Message | undefined;
  receiptId = '';

  constructor(private readonly client: SyncClient, private readonly uid: string, readonly id: string, readonly type: number) {}

  get synced(): Synced | undefined {
    return this.client.chats.get(syncKeyOf(named(this)));
  }

  get lines(): Line[] {
    return [...(this.synced?.messages ?? []).map(lineOf), ...this.pending()];
  }

  get newest(): Line | undefined {
    const last = this.synced?.messages.at(-1);
    return this.pending().at(-1) ?? (last && lineOf(last));
  }

  /** Whether the lines start with the chat's first message. */
  get isWhole(): boolean {
    return !this.synced || (!!this.synced.cursor && !hasOlder(this.synced));
  }

  /** The badge disappears before the server has confirmed the read position. */
  get unread(): number {
    const isSeen = this.seen && this.seen.message_idstr === this.synced?.messages.at(-1)?.message_idstr;
    return isSeen ? 0 : (this.synced?.unread ?? 0);
  }

  get outbox(): Outgoing[] {
    return this.client.outbox.filter((item) => keyOf(addressOf(item)) === keyOf(this));
  }

  private pending(): Line[] {
    return this.outbox.map((outgoing) => ({
      seq: 0, id: '', clientNo: outgoing.client_msg_no, from: this.uid, content: contentOf(outgoing.payload), time: outgoing.timestamp,
      state: outgoing.state === 'failed' ? 'failed' : 'sending', outgoing,
    }));
  }
}

export class Chats {
  private readonly all = new Map<string, Chat>();

  constructor(private readonly client: SyncClient, private readonly uid: string) {}

  /** The chat, made if it is new. */
  of(address: Address): Chat {
    const chat = this.all.get(keyOf(address)) ?? new Chat(this.client, this.uid, address.id, address.type);
    this.all.set(keyOf(address), chat);
    return chat;
  }

  /** The pinned ones, those with unsent messages, then the other listed ones. The rooms that the user hosts are left out. */
  sorted(): Chat[] {
    const listed = this.client.list();
    const channels = [...listed.filter(({ pinned }) => pinned), ...this.client.outbox, ...listed].filter(({ channel_type }) => channel_type !== LIVE);
    return [...new Set(channels.map((channel) => this.of(addressOf(channel))))];
  }

  /** Unlike the client's `badge`, this omits rooms and what the page has just shown. */
  unread(): number {
    return this.sorted().reduce((sum, chat) => sum + (chat.synced?.muted ? 0 : chat.unread), 0);
  }
}
