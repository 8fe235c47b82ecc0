// Jindou's sync client: keeps a user's chats up to date, reconnects, and sends each message once.
// Copy this file into your app. It needs only `fetch` and `WebSocket`. Manual: docs/develop/reconnection.md.
// SPDX-License-Identifier: Apache-2.0

export type Channel = { channel_id: string; channel_type: number };

/** A message as in the history. Read its base64 fields with `payloadOf` and `streamTextOf`. */
export type Message = {
  message_idstr: string; message_seq: number; client_msg_no: string; from_uid: string;
  timestamp: number; expire: number; setting: number; payload: string;
  version?: string; updated_at_ms?: number; revoke?: number; revoker?: string; is_deleted?: number; is_pinned?: number; readed_count?: number;
  reactions?: { emoji: string; count: number; mine?: boolean }[];
  stream_data?: string; end?: number; event_meta?: { completed?: boolean; events?: { event_key: string; last_msg_event_seq?: number }[] };
};

/** `messages` is ascending, and has every message from `first_seq` on. A chat has no cursor until its first sync. */
export type Chat = Channel & {
  state: 'listed' | 'hidden'; cursor?: string; change_counter?: number; messages: Message[]; first_seq: number;
  last_msg_seq: number; offset_msg_seq: number; readed_to_msg_seq: number; unread: number; timestamp: number;
};

/** A chat in a response of `/sync`. */
export type Update = Channel & ({ state: 'gone' } | { state: 'unavailable' }
  | (Omit<Chat, 'messages' | 'first_seq'> & { reset?: boolean; messages?: Message[] }));

/** `sent`: stored, but not yet in its chat. `failed`: rejected with the SENDACK code in `reason`. */
export type Outgoing = Channel & {
  client_msg_no: string; payload: object; timestamp: number; state: 'sending' | 'sent' | 'failed'; reason?: number;
};

export type Recv = {
  channelId: string; channelType: number; messageId: string; messageSeq: number; clientMsgNo?: string; fromUid?: string;
  timestamp: number; expire?: number; payload: string; header?: { syncOnce?: boolean; noPersist?: boolean };
  setting?: { receipt?: boolean; stream?: boolean };
};

type StreamEvent = Channel & {
  client_msg_no: string; from_uid: string; event_key: string; msg_event_seq: number; text_offset: number;
  payload?: { kind?: string; delta?: unknown };
};

/** The current state of a changed message. It has a `payload` only if that has just changed, and is small. */
type Change = Pick<Message, 'message_idstr' | 'message_seq' | 'version' | 'reactions' | 'is_pinned'> & Partial<Message>;

/** Without `messages`, it asks for a sync. */
type ChangeEvent = Channel & { change_counter?: number; messages?: Change[] };

/** The result of a call, with the fields that this client reads. */
type Result = { reasonCode: number; timeDiff?: number; messageId?: string; messageSeq?: number };

export type Saved = { chats: Chat[]; outbox: Outgoing[] };

export type Options = {
  uid: string; token: string; deviceFlag: number; deviceId?: string;
  /** The WebSocket URL, or a function that is called before each attempt to connect. */
  ws: string | (() => Promise<string>);
  /** The client API's URL, or a function that forwards a request through your backend. */
  api: string | ((path: string, body: object, signal: AbortSignal) => Promise<Response>);
  /** An earlier result of `save` for the same user. */
  saved?: Saved;
  /** Whether sent messages request read receipts. */
  receipts?: boolean;
  /** `status`, `error`, `chats` or `outbox` may have changed. */
  onChange(): void;
  /** The client has stopped, with a reason code: 2 for an invalid token, 12 if kicked, 19 if banned. */
  onEnd(reason: number): void;
  /** Every pushed message, possibly twice. Commands, transient messages and those of unreadable channels arrive only here. */
  onMessage?(message: Recv): void;
  /** For apps that keep messages outside the cache, such as search results. */
  onUpdate?(update: Update): void;
};

const [PERSON, AGENT] = [1, 11];
const [SYSTEM_UID, COMMAND] = ['____system', 99];
/** Bits of a message's `setting`. */
const [STREAM, RECEIPT] = [0x02, 0x80];
const [SUCCESS, AUTH_FAILED, NOT_ALLOWED, SYSTEM_ERROR, INVALID_CHANNEL] = [1, 2, 11, 15, 16];
/** The reason codes for a system error, a rate limit, a full disk and paused writes. */
const TEMPORARY = [SYSTEM_ERROR, 22, 31, 32];
const PAGE = 30;
/** `/sync` accepts 10,000 chats, including the listed ones. */
const HIDDEN_MAX = 1000;
/** In base64. The server closes the connection at 1 MiB, so a larger message would be retried forever. */
const PAYLOAD_MAX = 1_000_000;
const HTTP_RETRIES = 3;
const TIMEOUT_MS = 15_000;
const PING_MS = 25_000;
/** The least time between two syncs, which batches notifications and stays below the rate limit. */
const SYNC_GAP_MS = 200;
const THROTTLE_MS = 3000;
/** Some changes, such as a removal from a group, send no notification. */
const FULL_SYNC_MS = 300_000;
/** A new chat reaches the user's list shortly after its first message, so a hidden one is checked again. */
const RELIST_MS = [300, 2000, 10_000];
/** Pushes need no sync, but a cursor that is 200 new or changed messages behind would reset its chat. */
const PUSHES_PER_SYNC = 100;
/** Further change events are dropped, and a sync fetches their changes. */
const QUEUED_EVENTS_MAX = 1000;

const sleep = (ms: number) => new Promise<void>((wake) => setTimeout(wake, ms));
const backoff = (failures: number) => Math.min(250 * 2 ** failures, 5000) * (1 + Math.random());
const toBytes = (text: string) => Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join('');
const fromBytes = (bytes: string) => new TextDecoder().decode(new Uint8Array(bytes.length).map((_, at) => bytes.charCodeAt(at)));
/** One invalid channel would fail a whole sync. */
const isValid = ({ channel_id: id, channel_type: type }: Channel) =>
  typeof id === 'string' && /\P{White_Space}/u.test(id) && !/\p{Surrogate}/u.test(id) && Number.isInteger(type) && type >= 1 && type <= 255;

export const keyOf = (channel: Channel) => `${channel.channel_type}/${channel.channel_id}`;
export const channelOf = ({ channel_id, channel_type }: Channel): Channel => ({ channel_id, channel_type });
export const randomId = () => Array.from(crypto.getRandomValues(new Uint8Array(16)), (byte) => byte.toString(16).padStart(2, '0')).join('');
export const encodePayload = (payload: object) => btoa(toBytes(JSON.stringify(payload)));
export const streamTextOf = (message: Message) => fromBytes(atob(message.stream_data ?? ''));
export const isExpired = ({ timestamp, expire }: Message) => expire > 0 && timestamp + expire <= Date.now() / 1000;
export const hasOlder = (chat: Chat) => chat.first_seq > chat.offset_msg_seq + 1;

/** The payload's fields, or none if it is not JSON. A sender can put anything in them. */
export function payloadOf(message: { payload: string }): Record<string, unknown> {
  try {
    return Object(JSON.parse(fromBytes(atob(message.payload))));
  } catch {
    return {};
  }
}

/** The message after a change. `undefined` if its content has changed, but is not in the event. */
function withChange(old: Message, change: Change): Message | undefined {
  const age = Number(old.version ?? 0) - Number(change.version);
  if (old.is_deleted || age > 0) return old;
  const { version, payload, setting, updated_at_ms, revoke, revoker, is_deleted, is_pinned = 0, readed_count = old.readed_count } = change;
  const mine = old.reactions?.find((reaction) => reaction.mine)?.emoji;
  const reactions = change.reactions?.length && change.reactions.map((reaction) => ({ ...reaction, mine: reaction.emoji === mine }));
  const message: Message = Object.assign({ ...old }, { reactions, is_pinned, readed_count });
  if (age < 0) {
    if (payload === undefined) return undefined;
    Object.assign(message, { version, payload, setting, updated_at_ms, revoke, revoker, is_deleted });
    if (revoke || is_deleted) for (const name of ['stream_data', 'event_meta', 'end', 'readed_count'] as const) delete message[name];
  }
  // As in a response of `/sync`.
  for (const name of ['reactions', 'is_pinned', 'readed_count'] as const) if (!message[name]) delete message[name];
  return message;
}

/** A failed request. `status` is 0 if there was no response, and `reason` is the SENDACK code of `send_rejected`. */
export class RequestError extends Error {
  constructor(readonly status: number, readonly code: string, message = code, readonly reason = 0) {
    super(message);
  }

  get isTemporary(): boolean {
    return this.status >= 500 || this.code === 'unavailable' || this.code === 'rate_limited';
  }
}

export class SyncClient {
  status: 'connecting' | 'online' | 'offline' | 'closed' = 'connecting';
  /** Why the chats may be outdated. The sync is being retried. */
  error: unknown;
  /** By `keyOf`. */
  readonly chats = new Map<string, Chat>();
  outbox: Outgoing[];
  /** For `expected_content_epoch` in an edit. */
  epoch = '0';

  private socket: WebSocket | undefined;
  private disconnect = () => {};
  private readonly calls = new Map<string, (result: Result) => void>();
  private readonly timers: ReturnType<typeof setInterval>[];
  /** Chats whose outbox is being sent, and messages that the server cannot have yet. */
  private readonly flushing = new Set<string>();
  private readonly untried = new WeakSet<Outgoing>();
  /** What the next sync covers. */
  private stale = { all: false, keys: new Set<string>() };
  private nextSync: Promise<void> | undefined;
  private syncGap = Promise.resolve();
  /** Whether another sync is due when a throttle ends. */
  private readonly throttles = new Map<string, boolean>();
  private reads: Promise<unknown> = Promise.resolve();
  /** Pushes that arrived during a sync. Its response may be older, so they are applied again after it. */
  private replay: (() => void)[] | undefined;
  private queuedEventCount = 0;
  /** The counter of the last change event that was applied to a message. */
  private readonly changeCounters = new WeakMap<Message, number>();
  /** The messages of each chat that have changed since its cursor. */
  private readonly changedSeqs = new WeakMap<Chat, Set<number>>();
  /** Keeps the members of a group from all syncing after the same message. */
  private readonly syncPhase = Math.floor(Math.random() * PUSHES_PER_SYNC);
  /** The server's clock minus ours, in ms. */
  private timeDiff = 0;

  constructor(private readonly options: Options) {
    for (const chat of options.saved?.chats ?? []) this.chats.set(keyOf(chat), chat);
    this.outbox = options.saved?.outbox ?? [];
    this.timers = [setInterval(() => this.call('ping', {}), PING_MS), setInterval(() => this.sync(), FULL_SYNC_MS)];
    void this.stayConnected();
  }

  /** The conversation list, newest first. */
  list(): Chat[] {
    return [...this.chats.values()].filter((chat) => chat.state === 'listed').sort((a, b) => b.timestamp - a.timestamp);
  }

  /** The state to store as JSON, for `Options.saved`. */
  save(): Saved {
    return { chats: [...this.chats.values()], outbox: this.outbox };
  }

  /** Drops the connection and opens another, for example after a network change. */
  reconnect(): void {
    this.disconnect();
  }

  close(): void {
    this.timers.forEach(clearInterval);
    this.setStatus('closed');
    this.disconnect();
  }

  /** Calls a route of the client API. All are idempotent, so temporary failures are retried a few times. */
  async post<T>(path: string, body: object): Promise<T> {
    const { api, uid, token, deviceFlag } = this.options;
    const headers = { Authorization: `Bearer ${toBytes(token)}`, 'X-WK-Uid': encodeURIComponent(uid), 'X-WK-Device-Flag': `${deviceFlag}` };
    for (let failures = 0; ; failures += 1) {
      const signal = AbortSignal.timeout(TIMEOUT_MS);
      const request = typeof api === 'string' ? fetch(api + path, { method: 'POST', headers, body: JSON.stringify(body), signal }) : api(path, body, signal);
      const response = await request.catch(() => undefined);
      const json = await response?.json().catch(() => undefined);
      if (response?.ok && json) {
        this.epoch = response.headers.get('X-WK-Content-Epoch') ?? this.epoch;
        return json;
      }
      const error = new RequestError(response?.status ?? 0, json ? (json.code ?? 'invalid_request') : 'unavailable', json?.msg, json?.reason);
      if (error.status === 401) this.end(AUTH_FAILED);
      if (!error.isTemporary || failures === HTTP_RETRIES || this.status === 'closed') throw error;
      await sleep(1000 * (Number(response?.headers.get('Retry-After')) || 0) + backoff(failures));
    }
  }

  // Reading

  /** Syncs one chat, listed or not, or all. Resolves after one attempt; a failed one sets `error` and is retried. */
  sync(channel?: Channel): Promise<void> {
    if (channel && !isValid(channel)) return Promise.resolve();
    if (channel) this.stale.keys.add(keyOf(this.ensureChat(channel)));
    else this.stale.all = true;
    return (this.nextSync ??= this.inOrder(async () => {
      await this.syncGap;
      const { all, keys } = this.stale;
      this.stale = { all: false, keys: new Set() };
      this.nextSync = undefined;
      try {
        await this.fetchUpdates(all, keys);
      } catch (error) {
        this.error = error;
        this.syncThrottled();
      }
      const pushes = this.replay;
      this.replay = undefined;
      pushes?.forEach((push) => push());
      this.changed();
    }));
  }

  /** Syncs now, and then at most once in 3 to 6 seconds. */
  private syncThrottled(chat?: Chat): void {
    const key = chat ? keyOf(chat) : 'all';
    if (this.throttles.has(key)) return void this.throttles.set(key, true);
    this.throttles.set(key, false);
    void this.sync(chat).then(() => sleep(THROTTLE_MS * (1 + Math.random()))).then(() => {
      const isDue = this.throttles.get(key);
      this.throttles.delete(key);
      if (isDue) this.syncThrottled(chat);
    });
  }

  /** Adds a page of older messages to a chat, if it `hasOlder`. */
  loadOlder(chat: Chat): Promise<void> {
    return this.inOrder(async () => {
      if (!hasOlder(chat)) return;
      const range = { start_message_seq: chat.first_seq - 1, pull_mode: 0, limit: PAGE, details: 1 };
      const { messages } = await this.post<{ messages?: Message[] }>('/channel/messagesync', { ...channelOf(chat), ...range });
      chat.messages = [...(messages ?? []), ...chat.messages];
      chat.first_seq = messages?.[0]?.message_seq ?? 0;
      this.changed();
    });
  }

  /** Frees all but a chat's newest messages. `loadOlder` brings them back. */
  evict(chat: Chat, keep: number): Promise<void> {
    return this.inOrder(async () => {
      const last = chat.messages.splice(0, chat.messages.length - keep).at(-1);
      if (last) chat.first_seq = last.message_seq + 1;
    });
  }

  /** Runs a read between syncs. A sync that overtook a page would move the cursor past changes that the page lacks. */
  inOrder<T>(read: () => Promise<T>): Promise<T> {
    const result = this.reads.then(read);
    this.reads = result.catch(() => undefined);
    return result;
  }

  private ensureChat(channel: Channel): Chat {
    const positions = { first_seq: 0, last_msg_seq: 0, offset_msg_seq: 0, readed_to_msg_seq: 0, unread: 0, timestamp: 0 };
    const chat = this.chats.get(keyOf(channel)) ?? { ...channelOf(channel), ...positions, state: 'hidden', messages: [] };
    this.chats.set(keyOf(chat), chat);
    return chat;
  }

  private async fetchUpdates(all: boolean, keys: Set<string>): Promise<void> {
    const unavailable = new Set<string>();
    const isCovered = (channel: Channel) => all || keys.has(keyOf(channel));
    const sent = new Set(this.outbox.filter((item) => item.state === 'sent' && isCovered(item)));
    this.replay = [];
    for (let more = true; more; ) {
      await this.syncGap;
      // Every connection starts with a full sync.
      if (this.status !== 'online') return;
      this.syncGap = sleep(SYNC_GAP_MS);
      const hidden = [...this.chats.values()].filter((chat) => chat.state === 'hidden');
      for (const chat of hidden.slice(0, -HIDDEN_MAX)) this.chats.delete(keyOf(chat));
      const chats = [...this.chats.values()].filter(isCovered).map((chat) => ({ ...channelOf(chat), cursor: chat.cursor }));
      const response = await this.post<{ chats: Update[]; more: boolean }>('/sync', { chats, msg_count: PAGE, named_only: !all });
      for (const update of response.chats) {
        if (update.state === 'unavailable') unavailable.add(keyOf(update));
        this.apply(update);
        this.options.onUpdate?.(update);
      }
      more = response.more;
    }
    this.outbox = this.outbox.filter((item) => !sent.has(item) || unavailable.has(keyOf(item)));
    if (unavailable.size) throw new RequestError(503, 'unavailable', `unavailable chats: ${[...unavailable].join(', ')}`);
    if (all) this.error = undefined;
  }

  private apply(update: Update): void {
    if (update.state === 'unavailable') return;
    if (update.state === 'gone') return void this.chats.delete(keyOf(update));
    const { reset, messages = [], ...fields } = update;
    const chat = this.ensureChat(update);
    if (update.state === 'hidden' && update.last_msg_seq > chat.last_msg_seq) {
      for (const ms of RELIST_MS) setTimeout(() => chat.state === 'hidden' && this.sync(chat), ms);
    }
    Object.assign(chat, fields);
    this.changedSeqs.delete(chat);
    if (reset) [chat.messages, chat.first_seq] = [[], messages[0]?.message_seq ?? chat.last_msg_seq + 1];
    const bySeq = new Map([...chat.messages, ...messages].map((message) => [message.message_seq, message]));
    chat.messages = [...bySeq.values()]
      .filter(({ message_seq: seq }) => seq >= chat.first_seq && seq > chat.offset_msg_seq && seq <= chat.last_msg_seq)
      .sort((a, b) => a.message_seq - b.message_seq);
    const own = new Set(messages.filter((message) => message.from_uid === this.options.uid).map((message) => message.client_msg_no));
    this.outbox = this.outbox.filter((item) => !own.has(item.client_msg_no));
  }

  // Pushes

  /** A RECV or stream event omits an agent chat's sender, and the system account. */
  private chatOf({ channel_id: id, channel_type }: Channel, sender = ''): Channel {
    if (channel_type === PERSON) id ||= SYSTEM_UID;
    if (channel_type === AGENT) id = `${sender || SYSTEM_UID}@${id}`;
    return { channel_id: id, channel_type };
  }

  private onRecv(recv: Recv): void {
    const { header, messageId, messageSeq } = recv;
    if (!header?.noPersist) this.notify('recvack', { header, messageId, messageSeq });
    queueMicrotask(() => this.options.onMessage?.(recv));
    if (messageSeq && !header?.syncOnce) return this.applyPush(() => this.appendMessage(recv));
    const { type, cmd, param } = payloadOf(recv);
    const { channel_id, channel_type, readed_to_msg_seq: position, unread } = Object(param);
    if (!header?.syncOnce || type !== COMMAND || typeof channel_id !== 'string' || typeof channel_type !== 'number') return;
    const chat = this.chats.get(keyOf({ channel_id, channel_type }));
    // A user's command has a sender. It only triggers a sync, so a forged one changes nothing.
    if (chat && !recv.fromUid && cmd === 'unreadClear' && Number.isInteger(position)) this.applyPush(() => this.applyRead(chat, position, unread));
    else if (!this.syncCached({ channel_id, channel_type })) this.syncThrottled();
  }

  /** Read positions only rise, so a late or repeated one changes nothing. */
  private applyRead(chat: Chat, position: number, unread: number): void {
    if (position <= chat.readed_to_msg_seq) return;
    // Otherwise a message is missing, or the seqs have a gap.
    const isCurrent = chat.state === 'listed' && chat.last_msg_seq - position === unread;
    if (isCurrent) Object.assign(chat, { readed_to_msg_seq: position, unread });
    else void this.sync(chat);
  }

  /** Syncs the chats that a notification may mean, if any. It names an agent chat only by the part after `@`. */
  private syncCached({ channel_id: id, channel_type: type }: Channel): boolean {
    const chats = [...this.chats.values()]
      .filter((chat) => chat.channel_type === type && (chat.channel_id === id || (type === AGENT && chat.channel_id.endsWith(`@${id}`))));
    for (const chat of chats) void this.sync(chat);
    return chats.length > 0;
  }

  private applyPush(push: () => void): void {
    push();
    this.replay?.push(push);
    this.changed();
  }

  private appendMessage(recv: Recv): void {
    const { channelId = '', channelType, messageSeq: seq, clientMsgNo = '', fromUid = '', timestamp, expire = 0, payload } = recv;
    const channel = this.chatOf({ channel_id: channelId, channel_type: channelType }, fromUid);
    const chat = this.chats.get(keyOf(channel));
    if (!chat) return void this.sync(channel);
    if (seq <= chat.last_msg_seq) return;
    // While a sync has `more`, the messages end before `last_msg_seq`.
    const last = chat.messages.at(-1)?.message_seq ?? chat.last_msg_seq;
    if (seq > last + 1 || chat.state !== 'listed') return void this.sync(chat);
    const setting = (recv.setting?.receipt ? RECEIPT : 0) | (recv.setting?.stream ? STREAM : 0);
    chat.messages.push({ message_idstr: recv.messageId, message_seq: seq, client_msg_no: clientMsgNo, from_uid: fromUid, timestamp, expire, setting, payload });
    Object.assign(chat, { last_msg_seq: seq, unread: chat.unread + 1, timestamp });
    if (fromUid === this.options.uid) {
      Object.assign(chat, { readed_to_msg_seq: seq, unread: 0 });
      this.outbox = this.outbox.filter((item) => item.client_msg_no !== clientMsgNo);
    }
    if (seq % PUSHES_PER_SYNC === this.syncPhase) void this.sync(chat);
  }

  /** An event waits for the reads in flight, because their responses may be older. */
  private queueChanges(event: ChangeEvent): void {
    if (this.queuedEventCount >= QUEUED_EVENTS_MAX) return this.syncThrottled();
    this.queuedEventCount += 1;
    void this.inOrder(async () => {
      this.queuedEventCount -= 1;
      this.applyChanges(event);
    });
  }

  private applyChanges({ change_counter: counter = 0, messages: changes, ...channel }: ChangeEvent): void {
    const chat = this.chats.get(keyOf(channel));
    if (!chat) return;
    if (!changes || !chat.cursor) return void this.sync(chat);
    if (counter <= (chat.change_counter ?? 0)) return;
    const messages: Message[] = [];
    const changedSeqs = this.changedSeqs.get(chat) ?? new Set();
    this.changedSeqs.set(chat, changedSeqs);
    for (const change of changes) {
      changedSeqs.add(change.message_seq);
      const index = chat.messages.findLastIndex((cached) => cached.message_idstr === change.message_idstr && cached.message_seq === change.message_seq);
      const old = chat.messages[index];
      if (!old) {
        // An older message has its current state when it is loaded, but the app may keep a copy.
        if (change.message_seq >= chat.first_seq || this.options.onUpdate) void this.sync(chat);
        continue;
      }
      if (counter < (this.changeCounters.get(old) ?? 0)) continue;
      const message = withChange(old, change);
      if (!message) {
        void this.sync(chat);
        continue;
      }
      this.changeCounters.set(message, counter);
      chat.messages[index] = message;
      messages.push(message);
    }
    if (changedSeqs.size > (PUSHES_PER_SYNC + this.syncPhase) / 2) void this.sync(chat);
    if (messages.length) queueMicrotask(() => this.options.onUpdate?.({ ...chat, messages }));
    this.changed();
  }

  private onEvent(type: string, event: StreamEvent): void {
    // A stream event can have any type.
    if (type === 'message_changes' && event.client_msg_no === undefined) return this.queueChanges(event);
    // Sent instead while the cluster is being upgraded from 0.5.0.
    if (type === 'message_updated') return this.applyPush(() => this.syncCached(event));
    // In a person channel, a stream event names the recipient.
    const isToUser = event.channel_type === PERSON && event.channel_id === this.options.uid;
    const chat = this.chats.get(keyOf(this.chatOf(isToUser ? { ...event, channel_id: event.from_uid } : event, event.from_uid)));
    // The sync in flight may bring this chat.
    if (!chat) return void this.replay?.push(() => this.onEvent(type, event));
    if (type === 'stream.finish') return void this.sync(chat);
    const delta = type === 'stream.delta' && event.event_key === 'main' && event.payload?.kind === 'text' && event.payload.delta;
    if (typeof delta !== 'string') return this.syncThrottled(chat);
    this.applyPush(() => {
      const message = chat.messages.findLast((cached) => cached.setting & STREAM && cached.client_msg_no === event.client_msg_no);
      if (!message || message.revoke || message.is_deleted) return this.syncThrottled(chat);
      const bytes = atob(message.stream_data ?? '');
      const seq = message.event_meta?.events?.find(({ event_key }) => event_key === 'main')?.last_msg_event_seq ?? 0;
      // Below 0, the cache already has this delta. Above 0, an earlier event was lost.
      const gap = event.msg_event_seq - seq || event.text_offset - bytes.length;
      if (gap === 0) message.stream_data = btoa(bytes + toBytes(delta));
      else if (gap > 0) this.syncThrottled(chat);
    });
  }

  // Sending

  /** Queues a message. It stays in `outbox` until it is in its chat. Each chat's messages are sent in order. */
  send(channel: Channel, payload: object): Outgoing {
    const item: Outgoing = { ...channelOf(channel), client_msg_no: randomId(), payload, timestamp: Math.floor(Date.now() / 1000), state: 'sending' };
    if (item.channel_type === AGENT) item.channel_id = `${this.options.uid}@${this.addressOf(item)}`;
    this.outbox.push(item);
    this.untried.add(item);
    this.retry(item);
    return item;
  }

  /** Queues a failed message again. */
  retry(item: Outgoing): void {
    item.state = 'sending';
    this.changed();
    void this.flush(keyOf(item));
  }

  /** SEND names an agent chat by the other party: for Ann, `ann@bot` and `bot@ann` are both `bot`. */
  private addressOf({ channel_id: id, channel_type }: Channel): string {
    const parties = channel_type === AGENT ? id.split('@') : [];
    return (parties.length === 2 && parties[1 - parties.indexOf(this.options.uid)]) || id;
  }

  private async flush(key: string): Promise<void> {
    if (this.flushing.has(key)) return;
    this.flushing.add(key);
    for (let failures = 0; this.status === 'online'; ) {
      const item = this.outbox.find((queued) => queued.state === 'sending' && keyOf(queued) === key);
      if (!item) break;
      const isFirstTry = this.untried.has(item);
      const { reasonCode: reason, messageId, messageSeq } = await this.transmit(item);
      if (TEMPORARY.includes(reason)) {
        await sleep(backoff(failures++));
        continue;
      }
      Object.assign(item, { state: reason === SUCCESS ? 'sent' : 'failed', reason });
      this.changed();
      // An earlier attempt may have stored the message, and it may have changed since.
      if (reason === SUCCESS && isFirstTry && messageId && messageSeq) this.appendSent(item, messageId, messageSeq);
      else void this.sync(item);
    }
    this.flushing.delete(key);
  }

  /** Adds a stored message to its chat, as if it had been pushed. */
  private appendSent(item: Outgoing, messageId: string, messageSeq: number): void {
    const recv: Recv = {
      channelId: this.addressOf(item), channelType: item.channel_type, messageId, messageSeq, clientMsgNo: item.client_msg_no, fromUid: this.options.uid,
      timestamp: Math.floor((Date.now() + this.timeDiff) / 1000), payload: encodePayload(item.payload), setting: { receipt: this.options.receipts },
    };
    this.applyPush(() => this.appendMessage(recv));
    // It was not the next message, so only a sync takes it out of the outbox.
    if (this.outbox.includes(item)) void this.sync(item);
  }

  private async transmit(item: Outgoing): Promise<Result> {
    if (!isValid(item)) return { reasonCode: INVALID_CHANNEL };
    const { channel_type: channelType, client_msg_no: clientMsgNo } = item;
    const payload = encodePayload(item.payload);
    if (payload.length > PAYLOAD_MAX) return { reasonCode: NOT_ALLOWED };
    // The server deduplicates only for a limited time, so look for an earlier attempt first.
    if (!this.untried.delete(item)) {
      try {
        const { messages } = await this.post<{ messages?: Message[] }>('/messages', { ...channelOf(item), client_msg_nos: [clientMsgNo] });
        if (messages?.some((message) => message.from_uid === this.options.uid)) return { reasonCode: SUCCESS };
      } catch (error) {
        if (error instanceof RequestError && error.isTemporary) return { reasonCode: SYSTEM_ERROR };
      }
    }
    if (this.status !== 'online') return { reasonCode: SYSTEM_ERROR };
    return this.call('send', { channelId: this.addressOf(item), channelType, clientMsgNo, payload, header: { redDot: true }, setting: { receipt: this.options.receipts } });
  }

  // The connection: JSON-RPC over WebSocket

  private async stayConnected(): Promise<void> {
    const { ws, deviceId = randomId() } = this.options;
    for (let failures = 0; this.status !== 'closed'; failures += 1) {
      const url = await (typeof ws === 'string' ? ws : ws().catch(() => ''));
      if (url) await this.runConnection(url, deviceId);
      if (this.status === 'online') failures = 0;
      this.setStatus('offline');
      await sleep(backoff(failures));
    }
  }

  /** Resolves when the connection has ended. */
  private async runConnection(url: string, deviceId: string): Promise<void> {
    if (this.status === 'closed') return;
    const { uid, token, deviceFlag } = this.options;
    const socket = new WebSocket(`${url}${url.includes('?') ? '&' : '?'}jsonrpcDialect=v2`);
    const deadline = setTimeout(() => this.disconnect(), TIMEOUT_MS);
    socket.onopen = async () => {
      clearTimeout(deadline);
      this.socket = socket;
      const { reasonCode: reason, timeDiff = 0 } = await this.call('connect', { uid, token, deviceId, deviceFlag, clientTimestamp: Date.now() });
      if (reason !== SUCCESS) return TEMPORARY.includes(reason) ? this.disconnect() : this.end(reason);
      this.timeDiff = timeDiff;
      this.notify('event', { type: 'message_updates.enable', data: { enabled: true, changes: true } });
      this.setStatus('online');
      void this.sync();
      for (const item of this.outbox) void this.flush(keyOf(item));
    };
    socket.onmessage = ({ data }) => {
      const { id, result, error, method, params } = JSON.parse(data);
      if (method === 'recv') this.onRecv(params);
      else if (method === 'event') this.onEvent(params.type, JSON.parse(params.data));
      else if (method === 'disconnect') this.end(params.reasonCode);
      else this.calls.get(id)?.(error ? { reasonCode: error.code } : { ...result });
    };
    // A dead connection can take minutes to report its close, so `disconnect` does not wait for that.
    await new Promise<void>((ended) => (this.disconnect = socket.onclose = socket.onerror = () => ended()));
    clearTimeout(deadline);
    socket.onopen = socket.onmessage = null;
    socket.close();
    this.socket = undefined;
    for (const settle of this.calls.values()) settle({ reasonCode: SYSTEM_ERROR });
  }

  /** Resolves to the result, or to an error's code. A timeout ends the connection. */
  private call(method: string, params: object): Promise<Result> {
    return new Promise((resolve) => {
      if (!this.socket) return resolve({ reasonCode: SYSTEM_ERROR });
      const [id, timeout] = [randomId(), setTimeout(this.disconnect, TIMEOUT_MS)];
      this.calls.set(id, (result) => {
        clearTimeout(timeout);
        this.calls.delete(id);
        resolve(result);
      });
      this.socket.send(JSON.stringify({ id, method, params }));
    });
  }

  private notify(method: string, params: object): void {
    this.socket?.send(JSON.stringify({ method, params }));
  }

  private end(reason: number): void {
    if (this.status === 'closed') return;
    this.close();
    queueMicrotask(() => this.options.onEnd(reason));
  }

  private setStatus(status: SyncClient['status']): void {
    if (this.status !== 'closed') this.status = status;
    this.changed();
  }

  /** Deferred, so that an exception in the app cannot interrupt the client. */
  private changed(): void {
    queueMicrotask(() => this.options.onChange());
  }
}
