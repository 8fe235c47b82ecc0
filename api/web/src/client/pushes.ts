// Applies pushed messages and commands to the cache.

import { chatOfRecv } from './channels';
import { payloadOf } from './encoding';
import { lastOf, messageOfRecv } from './messages';
import { type Parts, PUSHES_PER_SYNC, type Syncer } from './syncer';
import type { Chat, Recv } from './types';

/** The `type` of a command's payload. */
const COMMAND = 99;

export class Pushes {
  private readonly parts: Parts;
  private readonly syncer: Syncer;

  constructor(parts: Parts, syncer: Syncer) {
    this.parts = parts;
    this.syncer = syncer;
  }

  receive(recv: Recv): void {
    if (recv.header?.syncOnce) this.receiveCommand(recv);
    else if (recv.messageSeq) this.syncer.applyPush(() => this.append(recv));
  }

  private append(recv: Recv): void {
    const { uid, cache, outbox } = this.parts;
    const channel = chatOfRecv(recv);
    const chat = cache.get(channel);
    const seq = recv.messageSeq;
    if (!chat) return void this.syncer.sync(channel);
    if (seq <= chat.last_msg_seq) return;
    // While a sync has `more`, the messages end before `last_msg_seq`.
    const last = lastOf(chat.messages)?.message_seq ?? chat.last_msg_seq;
    if (seq > last + 1 || chat.state !== 'listed') return void this.syncer.sync(chat);
    const isOwn = recv.fromUid === uid;
    cache.append(chat, messageOfRecv(recv), isOwn);
    if (isOwn) outbox.remove((item) => item.client_msg_no === recv.clientMsgNo);
    if (seq % PUSHES_PER_SYNC === this.syncer.phase) void this.syncer.sync(chat);
  }

  private receiveCommand(recv: Recv): void {
    const { type, cmd, param } = payloadOf(recv);
    const { channel_id, channel_type, readed_to_msg_seq: position, unread } = Object(param);
    if (type !== COMMAND || typeof channel_id !== 'string' || typeof channel_type !== 'number') return;
    const channel = { channel_id, channel_type };
    const chat = this.parts.cache.get(channel);
    // A user's command has a sender. It only triggers a sync, so a forged one changes nothing.
    const isReadPosition = !recv.fromUid && cmd === 'unreadClear' && Number.isInteger(position);
    if (chat && isReadPosition) this.syncer.applyPush(() => this.applyRead(chat, position, unread));
    else if (!this.syncer.syncCached(channel)) this.syncer.syncThrottled();
  }

  /** Read positions only rise, so a late or repeated one changes nothing. */
  private applyRead(chat: Chat, position: number, unread: number): void {
    if (position <= chat.readed_to_msg_seq) return;
    // Otherwise a message is missing, or the seqs have a gap.
    const isCurrent = chat.state === 'listed' && chat.last_msg_seq - position === unread;
    if (!isCurrent) return void this.syncer.sync(chat);
    chat.readed_to_msg_seq = position;
    chat.unread = unread;
    this.parts.cache.changed(chat);
  }
}
