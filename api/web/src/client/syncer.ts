// Schedules the calls of `/sync`, and the other reads that must not overlap with them.

import type { ChatCache } from './cache';
import type { Callbacks } from './callbacks';
import { AGENT, channelOf, isValidChannel, keyOf } from './channels';
import type { Connection } from './connection';
import { type Http, RequestError } from './http';
import { hasOlder, PAGE_SIZE } from './messages';
import type { Outbox } from './outbox';
import { sleep, type Timers } from './timing';
import type { Channel, Chat, ChatUpdate, Message, Update } from './types';

/** The least time between two syncs, which batches notifications and stays below the rate limit. */
const SYNC_GAP_MS = 200;
const THROTTLE_MS = 3000;
/** Some changes, such as retention, send no notification. */
const FULL_SYNC_MS = 300_000;
/** A new chat reaches the user's list shortly after its first message, so a hidden one is checked again. */
const RELIST_MS = [300, 2000, 10_000];
/** Pushes need no sync, but a cursor that is 200 new or changed messages behind would reset its chat. */
export const PUSHES_PER_SYNC = 100;

/** The parts of the client that several others use. */
export type Parts = { uid: string; app: Callbacks; cache: ChatCache; connection: Connection; http: Http; outbox: Outbox; timers: Timers };

export class Syncer {
  /** Why the chats may be outdated. */
  error: unknown;
  /** Keeps the members of a group from all syncing after the same push. */
  readonly phase = Math.floor(Math.random() * PUSHES_PER_SYNC);
  private readonly parts: Parts;
  /** What the next sync covers. */
  private stale = { all: false, keys: new Set<string>() };
  private nextSync: Promise<void> | undefined;
  private gap = Promise.resolve();
  /** Whether another sync is due when a throttle ends. */
  private readonly throttles = new Map<string, boolean>();
  private reads: Promise<unknown> = Promise.resolve();
  /** The pushes that arrived during the sync in flight. */
  private replays: (() => void)[] | undefined;

  constructor(parts: Parts) {
    this.parts = parts;
    parts.timers.repeat('full sync', FULL_SYNC_MS, () => void this.sync());
  }

  sync(channel?: Channel): Promise<void> {
    if (channel && !isValidChannel(channel)) return Promise.resolve();
    if (channel) this.stale.keys.add(keyOf(this.parts.cache.ensure(channel)));
    else this.stale.all = true;
    return (this.nextSync ??= this.inOrder(() => this.syncStale()));
  }

  /** Syncs now, and then at most once in 3 to 6 seconds. */
  syncThrottled(chat?: Chat): void {
    const key = chat ? keyOf(chat) : 'all';
    if (this.throttles.has(key)) return void this.throttles.set(key, true);
    this.throttles.set(key, false);
    const release = () => {
      const isDue = this.throttles.get(key);
      this.throttles.delete(key);
      if (isDue) this.syncThrottled(chat);
    };
    void this.sync(chat).then(() => this.parts.timers.set(`throttle ${key}`, THROTTLE_MS * (1 + Math.random()), release));
  }

  /** Syncs the chats that a notification may mean, if any. It names an agent chat only by the part after `@`. */
  syncCached({ channel_id: id, channel_type: type }: Channel): boolean {
    const isMeant = (chat: Chat) => chat.channel_type === type && (chat.channel_id === id || (type === AGENT && chat.channel_id.endsWith(`@${id}`)));
    const chats = this.parts.cache.all().filter(isMeant);
    for (const chat of chats) void this.sync(chat);
    return chats.length > 0;
  }

  inOrder<T>(read: () => Promise<T>): Promise<T> {
    const result = this.reads.then(read);
    this.reads = result.catch(() => undefined);
    return result;
  }

  /** Applies a push now, and again after the sync in flight, whose response may be older. */
  applyPush(push: () => void): void {
    push();
    this.afterSync(push);
  }

  /** Does nothing unless a sync is in flight. */
  afterSync(push: () => void): void {
    this.replays?.push(push);
  }

  loadOlder(chat: Chat): Promise<void> {
    return this.inOrder(async () => {
      if (!hasOlder(chat)) return;
      const range = { start_message_seq: chat.first_seq - 1, pull_mode: 0, limit: PAGE_SIZE, details: 1 };
      const { messages } = await this.parts.http.post<{ messages?: Message[] }>('/channel/messagesync', { ...channelOf(chat), ...range });
      // The history also has the messages from before the user deleted the chat.
      chat.messages = [...(messages ?? []).filter((message) => message.message_seq > chat.offset_msg_seq), ...chat.messages];
      chat.first_seq = messages?.[0]?.message_seq ?? 0;
      this.parts.cache.changed(chat);
    });
  }

  private async syncStale(): Promise<void> {
    await this.gap;
    const { all, keys } = this.stale;
    this.stale = { all: false, keys: new Set() };
    this.nextSync = undefined;
    const replays: (() => void)[] = [];
    this.replays = replays;
    try {
      await this.fetchUpdates(all, keys);
    } catch (error) {
      this.error = error;
      this.syncThrottled();
    }
    this.replays = undefined;
    for (const push of replays) push();
    this.parts.app.changed();
  }

  private async fetchUpdates(all: boolean, keys: Set<string>): Promise<void> {
    const { app, cache, connection, http, outbox } = this.parts;
    const unavailable = new Set<string>();
    const isCovered = (channel: Channel) => all || keys.has(keyOf(channel));
    const sent = new Set(outbox.items.filter((item) => item.state === 'sent' && isCovered(item)));
    for (let more = true; more; ) {
      await this.gap;
      // Every connection starts with a full sync.
      if (!connection.isOnline) return;
      this.gap = sleep(SYNC_GAP_MS);
      cache.dropOldestHidden();
      const chats = cache.all().filter(isCovered).map((chat) => ({ ...channelOf(chat), cursor: chat.cursor }));
      const response = await http.post<{ chats: Update[]; more: boolean }>('/sync', { chats, msg_count: PAGE_SIZE, named_only: !all });
      for (const update of response.chats) {
        if (update.state === 'unavailable') unavailable.add(keyOf(update));
        else if (update.state === 'gone') cache.drop(update);
        else this.apply(update);
        app.updated(update);
      }
      more = response.more;
    }
    outbox.remove((item) => sent.has(item) && !unavailable.has(keyOf(item)));
    if (unavailable.size) throw new RequestError(503, 'unavailable', `unavailable chats: ${[...unavailable].join(', ')}`);
    if (all) this.error = undefined;
  }

  private apply(update: ChatUpdate): void {
    const { uid, app, cache, outbox, timers } = this.parts;
    const chat = cache.ensure(update);
    if (update.state === 'hidden' && update.last_msg_seq > chat.last_msg_seq) {
      for (const ms of RELIST_MS) timers.set(`relist ${ms} ${keyOf(chat)}`, ms, () => chat.state === 'hidden' && void this.sync(chat));
    }
    if (update.member_count !== undefined || (update.members_version ?? 0) > (chat.members_version ?? 0)) app.membersChanged(chat);
    cache.update(update);
    const own = new Set(update.messages?.filter((message) => message.from_uid === uid).map((message) => message.client_msg_no));
    outbox.remove((item) => own.has(item.client_msg_no));
  }
}
