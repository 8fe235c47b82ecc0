// Applies the events of streamed messages to the cache.

import { chatOfPush, chatOfRecv, keyOf, PERSON } from './channels';
import { toBytes } from './encoding';
import { newestIndex, STREAM_BIT } from './messages';
import type { Parts, Syncer } from './syncer';
import type { Channel, Chat, Recv } from './types';

/** The server reports a stream as stalled after ten minutes. The rest allows for the nodes' clocks. */
const STALL_MS = 605_000;

export type StreamEvent = Channel & {
  client_msg_no: string;
  from_uid: string;
  event_key: string;
  msg_event_seq: number;
  text_offset: number;
  payload?: { kind?: string; delta?: unknown };
};

const stallTimer = (channel: Channel, clientMsgNo: string) => `stall ${keyOf(channel)} ${clientMsgNo}`;

export class Streams {
  private readonly parts: Parts;
  private readonly syncer: Syncer;

  constructor(parts: Parts, syncer: Syncer) {
    this.parts = parts;
    this.syncer = syncer;
  }

  started(recv: Recv): void {
    this.watchForStall(chatOfRecv(recv), recv.clientMsgNo ?? '');
  }

  receive(type: string, event: StreamEvent): void {
    const { uid, cache, timers } = this.parts;
    // In a person channel, a stream event names the recipient.
    const isToUser = event.channel_type === PERSON && event.channel_id === uid;
    const chat = cache.get(chatOfPush(isToUser ? { ...event, channel_id: event.from_uid } : event, event.from_uid));
    // The sync in flight may bring this chat.
    if (!chat) return this.syncer.afterSync(() => this.receive(type, event));
    if (type === 'stream.finish') {
      timers.clear(stallTimer(chat, event.client_msg_no));
      return void this.syncer.sync(chat);
    }
    this.watchForStall(chat, event.client_msg_no);
    const delta = type === 'stream.delta' && event.event_key === 'main' && event.payload?.kind === 'text' && event.payload.delta;
    if (typeof delta === 'string') this.syncer.applyPush(() => this.appendDelta(chat, event, delta));
    else this.syncer.syncThrottled(chat);
  }

  /** No event announces a stall. The periodic sync finds that of a stream whose last event this client missed. */
  private watchForStall(channel: Channel, clientMsgNo: string): void {
    this.parts.timers.set(stallTimer(channel, clientMsgNo), STALL_MS, () => this.syncer.syncCached(channel));
  }

  private appendDelta(chat: Chat, event: StreamEvent, delta: string): void {
    const index = newestIndex(chat.messages, (cached) => (cached.setting & STREAM_BIT) !== 0 && cached.client_msg_no === event.client_msg_no);
    const message = chat.messages[index];
    if (!message || message.revoke || message.is_deleted) return this.syncer.syncThrottled(chat);
    const bytes = atob(message.stream_data ?? '');
    const seq = message.event_meta?.events?.find(({ event_key }) => event_key === 'main')?.last_msg_event_seq ?? 0;
    // Below 0, the cache already has this delta. Above 0, an earlier event was lost.
    const gap = event.msg_event_seq - seq || event.text_offset - bytes.length;
    if (gap > 0) this.syncer.syncThrottled(chat);
    if (gap !== 0) return;
    message.stream_data = btoa(bytes + toBytes(delta));
    delete message.stalled;
    this.parts.cache.changed(chat);
  }
}
