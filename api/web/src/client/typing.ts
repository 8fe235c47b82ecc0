// Typing indicators. They are never stored, and no event ends one.

import { channelOf, GROUP, isValidChannel, keyOf, PERSON } from './channels';
import type { Parts } from './syncer';
import type { Channel } from './types';

const TYPING_SEND_MS = 3000;
const TYPING_SHOW_MS = 6000;

export type TypingEvent = Channel & { uid: string };

export class Typing {
  private readonly parts: Parts;
  /** By `keyOf`, in the order in which they started. */
  private readonly typists = new Map<string, string[]>();

  constructor(parts: Parts) {
    this.parts = parts;
  }

  uids(channel: Channel): string[] {
    return this.parts.connection.isOnline ? (this.typists.get(keyOf(channel)) ?? []) : [];
  }

  send(channel: Channel): void {
    const { connection, http, timers } = this.parts;
    if (!connection.isOnline || !isValidChannel(channel) || ![PERSON, GROUP].includes(channel.channel_type)) return;
    const throttle = `sent typing ${keyOf(channel)}`;
    if (timers.has(throttle)) return;
    timers.set(throttle, TYPING_SEND_MS);
    // A retry would arrive after the message.
    http.post('/channel/typing', channelOf(channel), 0).catch(() => undefined);
  }

  started(event: TypingEvent): void {
    const { uid } = event;
    this.parts.timers.set(`typing ${keyOf(event)} ${uid}`, TYPING_SHOW_MS, () => this.stopped(event, uid));
    const uids = this.typists.get(keyOf(event)) ?? [];
    if (!uids.includes(uid)) this.show(event, [...uids, uid]);
  }

  stopped(channel: Channel, uid: string): void {
    const uids = this.typists.get(keyOf(channel));
    if (uids?.includes(uid)) this.show(channel, uids.filter((other) => other !== uid));
  }

  private show(channel: Channel, uids: string[]): void {
    if (uids.length) this.typists.set(keyOf(channel), uids);
    else this.typists.delete(keyOf(channel));
    this.parts.app.changed();
  }
}
