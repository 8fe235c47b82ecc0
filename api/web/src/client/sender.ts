// Sends the outbox: each message once, and each chat's in order.

import { channelOf, chatOfSend, isValidChannel, keyOf, sendAddress } from './channels';
import type { CallResult } from './connection';
import { encodePayload } from './encoding';
import { isRetryable } from './http';
import type { Pushes } from './pushes';
import { INVALID_CHANNEL, isTemporaryReason, NOT_ALLOWED, SUCCESS, SYSTEM_ERROR } from './reasons';
import type { Parts, Syncer } from './syncer';
import { backoff, sleep } from './timing';
import type { Channel, Message, Outgoing } from './types';

/** In base64. The server closes the connection at 1 MiB, so a larger message would be retried forever. */
const PAYLOAD_MAX = 1_000_000;
/** Within the server's shortest deduplication window. Another tab may have sent an older message long ago. */
const FRESH_MS = 60_000;
/** How long another tab has to send its message, before this one does. */
const TAKEOVER_MS = 3000;

export class Sender {
  private readonly parts: Parts;
  private readonly syncer: Syncer;
  private readonly pushes: Pushes;
  private readonly receipt: boolean;
  /** The chats whose messages are being sent. */
  private readonly flushing = new Set<string>();
  /** When each message was queued, until its first attempt. */
  private readonly untried = new WeakMap<Outgoing, number>();

  constructor(parts: Parts, syncer: Syncer, pushes: Pushes, receipt: boolean) {
    this.parts = parts;
    this.syncer = syncer;
    this.pushes = pushes;
    this.receipt = receipt;
  }

  send(channel: Channel, payload: object): Outgoing {
    const item = this.parts.outbox.add(chatOfSend(channel, this.parts.uid), payload);
    this.untried.set(item, Date.now());
    void this.flush(keyOf(item));
    return item;
  }

  flushAll(): void {
    for (const item of this.parts.outbox.items) void this.flush(keyOf(item));
  }

  /** Shows the messages of other tabs, and sends those that remain. The server deduplicates them. */
  async takeOver(): Promise<void> {
    const { outbox, timers } = this.parts;
    await outbox.load().catch(() => undefined);
    if (!timers.has('takeover')) timers.set('takeover', TAKEOVER_MS, () => this.flushAll());
  }

  private async flush(key: string): Promise<void> {
    const { connection, outbox } = this.parts;
    if (this.flushing.has(key)) return;
    this.flushing.add(key);
    for (let failures = 0; connection.isOnline; ) {
      const item = outbox.items.find((queued) => queued.state === 'sending' && keyOf(queued) === key);
      if (!item) break;
      const isFresh = Date.now() - (this.untried.get(item) ?? -Infinity) < FRESH_MS;
      this.untried.delete(item);
      const payload = encodePayload(outbox.payloadToSend(item));
      const result = await this.transmit(item, payload, isFresh);
      if (isTemporaryReason(result.reasonCode)) {
        await sleep(backoff(failures++));
        continue;
      }
      outbox.settle(item, result.reasonCode);
      // An earlier attempt may have stored the message, and it may have changed since.
      if (isFresh && result.reasonCode === SUCCESS) this.appendSent(item, payload, result);
      // Unless it was the chat's next message, only a sync takes it out of the outbox.
      if (outbox.items.includes(item)) void this.syncer.sync(item);
    }
    this.flushing.delete(key);
  }

  private async transmit(item: Outgoing, payload: string, isFresh: boolean): Promise<CallResult> {
    const { connection } = this.parts;
    if (!isValidChannel(item)) return { reasonCode: INVALID_CHANNEL };
    if (payload.length > PAYLOAD_MAX) return { reasonCode: NOT_ALLOWED };
    // The server deduplicates only for a limited time, so look for an earlier attempt first.
    try {
      if (!isFresh && (await this.isInHistory(item))) return { reasonCode: SUCCESS };
    } catch (error) {
      if (isRetryable(error)) return { reasonCode: SYSTEM_ERROR };
    }
    if (!connection.isOnline) return { reasonCode: SYSTEM_ERROR };
    return connection.call('send', { ...this.packetOf(item, payload), header: { redDot: true } });
  }

  private async isInHistory(item: Outgoing): Promise<boolean> {
    const { uid, http } = this.parts;
    const { messages } = await http.post<{ messages?: Message[] }>('/messages', { ...channelOf(item), client_msg_nos: [item.client_msg_no] });
    return messages?.some((message) => message.from_uid === uid) ?? false;
  }

  /** Adds a stored message to its chat, as if it had been pushed. */
  private appendSent(item: Outgoing, payload: string, { messageId, messageSeq }: CallResult): void {
    const { uid, connection } = this.parts;
    const timestamp = Math.floor((Date.now() + connection.timeDiff) / 1000);
    if (messageId && messageSeq) this.pushes.receive({ ...this.packetOf(item, payload), messageId, messageSeq, fromUid: uid, timestamp });
  }

  /** The fields that SEND and RECV share. */
  private packetOf(item: Outgoing, payload: string) {
    const channelId = sendAddress(item, this.parts.uid);
    return { channelId, channelType: item.channel_type, clientMsgNo: item.client_msg_no, payload, setting: { receipt: this.receipt } };
  }
}
