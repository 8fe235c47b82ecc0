// The app's interface to the client. It connects the other parts.

import { ChatCache } from './cache';
import { Callbacks } from './callbacks';
import { type ChangeEvent, Changes, type MembersEvent } from './changes';
import { channelOf, chatOfRecv } from './channels';
import { Connection } from './connection';
import { Credentials } from './credentials';
import { Http } from './http';
import { newestOf } from './messages';
import type { Options } from './options';
import { Outbox } from './outbox';
import { Pushes } from './pushes';
import { AUTH_FAILED } from './reasons';
import { Sender } from './sender';
import { StoredChats } from './stored_chats';
import { type StreamEvent, Streams } from './streams';
import { type Parts, Syncer } from './syncer';
import { Timers, withTimeout } from './timing';
import type { Channel, Chat, MemberPage, Outgoing, Presence, Recv, Saved, Settings, Status } from './types';
import { Typing, type TypingEvent } from './typing';

export class SyncClient {
  private readonly parts: Parts;
  private readonly storedChats: StoredChats | undefined;
  private readonly syncer: Syncer;
  private readonly pushes: Pushes;
  private readonly changes: Changes;
  private readonly streams: Streams;
  private readonly typists: Typing;
  private readonly sender: Sender;
  private readonly unsubscribe: (() => void) | undefined;

  constructor(options: Options) {
    const { uid, storage, saved } = options;
    const app = new Callbacks(options);
    const timers = new Timers();
    const credentials = new Credentials(options.token, () => this.end(AUTH_FAILED));
    const cache = new ChatCache((chat) => {
      this.storedChats?.changed(chat);
      app.changed();
    });
    const outbox = new Outbox(storage, uid, () => app.changed());
    const connection = new Connection(options, credentials, {
      onStatus: (status) => this.onStatus(status),
      onRecv: (recv) => this.onRecv(recv),
      onEvent: (type, data) => this.onEvent(type, data),
      onInvalidUrl: (error) => (this.syncer.error = error),
      onEnd: (reason) => this.end(reason),
    });
    this.parts = { uid, app, cache, connection, http: new Http(options, credentials), outbox, timers };
    this.storedChats = storage && new StoredChats(storage, uid, cache, timers);
    this.syncer = new Syncer(this.parts);
    this.pushes = new Pushes(this.parts, this.syncer);
    this.changes = new Changes(this.parts, this.syncer);
    this.streams = new Streams(this.parts, this.syncer);
    this.typists = new Typing(this.parts);
    this.sender = new Sender(this.parts, this.syncer, this.pushes, options.receipts ?? false);
    for (const chat of saved?.chats ?? []) cache.restore(chat);
    for (const item of saved?.outbox ?? []) outbox.restore(item);
    this.unsubscribe = outbox.subscribe(() => void this.sender.takeOver());
    void this.start();
  }

  get status(): Status {
    return this.parts.connection.status;
  }

  /** Why the chats may be outdated. The client keeps trying. */
  get error(): unknown {
    return this.syncer.error;
  }

  /** For `expected_content_epoch` in an edit. */
  get epoch(): string {
    return this.parts.http.epoch;
  }

  /** All cached chats, by `keyOf`. */
  get chats(): Map<string, Chat> {
    return this.parts.cache.chats;
  }

  /** The messages that are not yet in their chats. */
  get outbox(): Outgoing[] {
    return this.parts.outbox.items;
  }

  set outbox(items: Outgoing[]) {
    this.parts.outbox.items = items;
  }

  /** The conversation list: pinned chats first, then newest first. */
  list(): Chat[] {
    return this.parts.cache.listed();
  }

  /** The unread messages of the listed chats that are not muted. */
  badge(): number {
    return this.list().reduce((sum, chat) => sum + (chat.muted ? 0 : chat.unread), 0);
  }

  /** Syncs one chat, listed or not, or all. Resolves after one attempt; a failed one sets `error` and is retried. */
  sync(channel?: Channel): Promise<void> {
    return this.syncer.sync(channel);
  }

  /** Adds a page of older messages to a chat, if it `hasOlder`. */
  loadOlder(chat: Chat): Promise<void> {
    return this.syncer.loadOlder(chat);
  }

  /** Frees all but a chat's newest messages. `loadOlder` brings them back. */
  evict(chat: Chat, keep: number): Promise<void> {
    return this.inOrder(async () => void Object.assign(chat, newestOf(chat, keep)));
  }

  /** Runs a read between syncs. A sync that overtook a page would move the cursor past changes that the page lacks. */
  inOrder<T>(read: () => Promise<T>): Promise<T> {
    return this.syncer.inOrder(read);
  }

  /** Queues a copy of the payload. It stays in `outbox` until it is in its chat. Each chat's messages are sent in order. */
  send(channel: Channel, payload: object): Outgoing {
    return this.sender.send(channel, payload);
  }

  /** Queues a failed message again. */
  retry(item: Outgoing): void {
    const queued = this.parts.outbox.find(item);
    if (queued) this.parts.outbox.requeue(queued);
    this.sender.flushAll();
  }

  /** Deletes a failed message. The server may already have any other. */
  discard(item: Outgoing): void {
    this.parts.outbox.remove((queued) => queued.client_msg_no === item.client_msg_no && queued.state === 'failed');
  }

  /** Changes the given settings on all of the user's devices, and then syncs the chat. */
  async setSettings(channel: Channel, settings: Partial<Settings>): Promise<void> {
    const chat = channelOf(channel);
    await this.post('/conversations/settings', { ...settings, ...chat });
    await this.sync(chat);
  }

  /** A page of a group's members, sorted by uid. */
  members(group: Channel, page: { after?: string | undefined; limit?: number | undefined } = {}): Promise<MemberPage> {
    return this.post('/channel/members', { ...page, ...channelOf(group) });
  }

  /** Whether up to 100 users are online. It omits those who have not written to this user directly, or have blocked them. */
  async presence(uids: string[]): Promise<Presence[]> {
    return uids.length ? (await this.post<{ users: Presence[] }>('/user/presence', { uids })).users : [];
  }

  /** Call it on every keystroke. It notifies the chat at most once in 3 seconds, and never fails. */
  sendTyping(channel: Channel): void {
    this.typists.send(channel);
  }

  /** The other users who are typing in a chat. */
  typing(channel: Channel): string[] {
    return this.typists.uids(channel);
  }

  /** Calls a route of the client API. All are idempotent, so temporary failures are retried a few times. */
  post<T>(path: string, body: object): Promise<T> {
    return this.parts.http.post(path, body);
  }

  /** The state as JSON, for `Options.saved`. */
  save(): Saved {
    return { chats: this.parts.cache.all(), outbox: this.outbox };
  }

  /** Drops the connection and opens another, for example after a network change. */
  reconnect(): void {
    this.parts.connection.reconnect();
  }

  close(): void {
    const { connection, http, timers } = this.parts;
    this.unsubscribe?.();
    this.storedChats?.store();
    timers.stop();
    http.close();
    connection.close();
  }

  /** Closes the client, and deletes the user's chats and unsent messages from the storage. */
  async logOut(): Promise<void> {
    this.close();
    await Promise.all([this.parts.outbox.erase(), this.storedChats?.erase()]);
  }

  /** Stored messages go first, but a broken storage must not keep the client offline. */
  private async start(): Promise<void> {
    const { app, connection, outbox } = this.parts;
    await withTimeout(() => Promise.allSettled([outbox.load(), this.storedChats?.load()])).catch(() => undefined);
    app.changed();
    await connection.stayConnected();
  }

  private onStatus(status: Status): void {
    this.parts.app.changed();
    if (status !== 'online') return;
    void this.sync();
    this.sender.flushAll();
    void this.sender.takeOver();
  }

  private onRecv(recv: Recv): void {
    this.parts.app.received(recv);
    if (!recv.header?.syncOnce) this.typists.stopped(chatOfRecv(recv), recv.fromUid ?? '');
    if (recv.setting?.stream) this.streams.started(recv);
    this.pushes.receive(recv);
  }

  private onEvent(type: string, data: object): void {
    // A stream event can have any type.
    if ('client_msg_no' in data && type !== 'message_updated') this.streams.receive(type, data as StreamEvent);
    else if (type === 'message_changes') this.changes.receive(data as ChangeEvent);
    else if (type === 'members_changed') this.changes.receiveMembers(data as MembersEvent);
    else if (type === 'typing') this.typists.started(data as TypingEvent);
    // Sent instead of `message_changes` while the cluster is being upgraded from 0.5.0.
    else if (type === 'message_updated') this.syncer.applyPush(() => this.syncer.syncCached(data as Channel));
  }

  private end(reason: number): void {
    if (this.status === 'closed') return;
    this.close();
    this.parts.app.ended(reason);
  }
}
