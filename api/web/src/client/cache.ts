// The cached chats.

import { channelOf, keyOf } from './channels';
import { lastOf } from './messages';
import type { Channel, Chat, ChatUpdate, Message } from './types';

/** `/sync` accepts 10,000 chats, including the listed ones. */
const HIDDEN_MAX = 1000;

const emptyChat = (channel: Channel): Chat => ({
  ...channelOf(channel),
  state: 'hidden',
  messages: [],
  first_seq: 0,
  last_msg_seq: 0,
  last_message_id: '0',
  offset_msg_seq: 0,
  readed_to_msg_seq: 0,
  unread: 0,
  timestamp: 0,
  muted: false,
  pinned: false,
  data: '',
});

/** Message IDs are decimal, and too large for a number. */
const compareIds = (a: string, b: string) => a.length - b.length || Number(a > b) - Number(a < b);

const compareChats = (a: Chat, b: Chat) =>
  Number(b.pinned) - Number(a.pinned) || b.timestamp - a.timestamp || compareIds(b.last_message_id, a.last_message_id) || compareIds(keyOf(a), keyOf(b));

function noteLastMessage(chat: Chat): void {
  const last = lastOf(chat.messages);
  if (last?.message_seq === chat.last_msg_seq) chat.last_message_id = last.message_idstr;
}

export class ChatCache {
  /** By `keyOf`. */
  readonly chats = new Map<string, Chat>();
  /** To be called after every change to a chat. */
  readonly changed: (chat: Channel) => void;

  constructor(changed: (chat: Channel) => void) {
    this.changed = changed;
  }

  get(channel: Channel): Chat | undefined {
    return this.chats.get(keyOf(channel));
  }

  all(): Chat[] {
    return [...this.chats.values()];
  }

  listed(): Chat[] {
    return this.all().filter((chat) => chat.state === 'listed').sort(compareChats);
  }

  ensure(channel: Channel): Chat {
    const chat = this.get(channel) ?? emptyChat(channel);
    this.chats.set(keyOf(chat), chat);
    return chat;
  }

  /** Adds a chat of an earlier client, unless it has been synced since. */
  restore(saved: Chat): void {
    const chat = this.ensure(saved);
    if (!chat.cursor) noteLastMessage(Object.assign(chat, saved));
  }

  drop(channel: Channel): void {
    if (this.chats.delete(keyOf(channel))) this.changed(channel);
  }

  dropOldestHidden(): void {
    const hidden = this.all().filter((chat) => chat.state === 'hidden');
    for (const chat of hidden.slice(0, -HIDDEN_MAX)) this.drop(chat);
  }

  /** Applies a response of `/sync`, which omits these fields if they have their defaults. */
  update({ reset, messages = [], muted = false, pinned = false, data = '', members_version = 0, ...fields }: ChatUpdate): void {
    const chat = Object.assign(this.ensure(fields), fields, { muted, pinned, data, members_version });
    if (reset) Object.assign(chat, { messages: [], first_seq: messages[0]?.message_seq ?? chat.last_msg_seq + 1, last_message_id: '0' });
    const bySeq = new Map([...chat.messages, ...messages].map((message) => [message.message_seq, message]));
    chat.messages = [...bySeq.values()]
      .filter(({ message_seq: seq }) => seq >= chat.first_seq && seq > chat.offset_msg_seq && seq <= chat.last_msg_seq)
      .sort((a, b) => a.message_seq - b.message_seq);
    noteLastMessage(chat);
    this.changed(chat);
  }

  /** Adds the next message. As on the server, the user's own marks the chat as read. */
  append(chat: Chat, message: Message, isOwn: boolean): void {
    chat.messages.push(message);
    chat.last_msg_seq = message.message_seq;
    chat.last_message_id = message.message_idstr;
    chat.timestamp = message.timestamp;
    chat.unread = isOwn ? 0 : chat.unread + 1;
    if (isOwn) chat.readed_to_msg_seq = message.message_seq;
    this.changed(chat);
  }
}
