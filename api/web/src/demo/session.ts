// What a user who has logged in does. The sync client (../client/sync.ts) keeps the chats up to date.

import { hasOlder, type Outgoing, RequestError, SyncClient, type Update } from '../client/sync';
import { type Address, addressOf, Api, DEVICE_FLAG, type Edit, LIVE, named, PERSON } from './api';
import type { Backend } from './backend';
import { type Chat, Chats, keyOf } from './chats';
import { type Content, payloadOf } from './content';
import { explain } from './errors';
import { Excerpt } from './excerpt';
import { ApiError, BASE } from './http';
import { isName, Names } from './names';
import { pictureOf } from './picture';
import { People } from './people';
import { Room } from './room';
import { Search } from './search';
import { Tasks } from './tasks';
import { words } from './words';

/** How often who is online is asked, while the page is seen. */
const PRESENCE_MS = 15_000;
/** How often the account and the open chat are marked as in use, so that the demo evicts others first. */
const KEEP_ALIVE_MS = 15_000;
/** Messages that a chat keeps while nobody looks at older ones. */
const LINES_MAX = 1000;

/** The chat that the page's address names, so that going back leads to the list. */
function addressed(): Address | undefined {
  const [, type, id] = /^#(\d+)\/(.+)$/.exec(location.hash) ?? [];
  try {
    return type && id ? { id: decodeURIComponent(id), type: Number(type) } : undefined;
  } catch {
    return undefined;
  }
}

export class Session {
  readonly client: SyncClient;
  readonly api: Api;
  readonly chats: Chats;
  readonly names: Names;
  readonly people: People;
  readonly search: Search;
  error = '';
  open: Chat | undefined;
  room: Room | undefined;
  editing: Edit | undefined;
  /** The search result at which the chat was opened. */
  excerpt: Excerpt | undefined;
  /** The name of the chat for which a message was written. */
  private readonly recipients = new WeakMap<Outgoing, string>();
  private isSeeingEnd = true;
  private wasOffline = false;
  /** The chat state for which older messages were last requested. Every render would otherwise repeat a failed request. */
  private loadingAt = '';
  private readonly tasks: Tasks;

  /** `changed`: there is something new to show. `ended`: the user has to log in again. */
  constructor(
    readonly backend: Backend,
    address: string,
    private readonly changed: () => void,
    ended: (why: string) => void,
  ) {
    const { uid, token } = backend;
    this.client = new SyncClient({
      uid, token, deviceFlag: DEVICE_FLAG, receipts: true,
      // Another node may serve by the next attempt.
      ws: async () => (address = await backend.session().catch(() => address)),
      api: BASE,
      onChange: () => this.onChange(),
      onUpdate: (update) => this.onUpdate(update),
      onEnd: (reason) => ended({ 2: words.expired, 12: words.kicked }[reason] ?? `${words.refused} ${reason}`),
    });
    this.api = new Api(uid, this.client);
    this.chats = new Chats(this.client, uid);
    this.tasks = new Tasks(changed);
    this.names = new Names(backend, changed);
    this.people = new People(backend);
    this.search = new Search(this.api, changed);
    for (const event of ['online', 'offline']) addEventListener(event, () => this.client.reconnect());
    addEventListener('hashchange', () => this.enter());
    document.addEventListener('visibilitychange', () => {
      if (!document.hidden) void this.client.sync();
      void this.refreshPeople();
    });
    setInterval(() => void this.refreshPeople(), PRESENCE_MS);
    setInterval(() => void this.keepAlive(), KEEP_ALIVE_MS);
    this.enter();
  }

  get status(): 'connecting' | 'online' | 'offline' {
    return this.client.status === 'closed' ? 'offline' : this.client.status;
  }

  /** The failure of the last action, or why the chats cannot be shown. */
  get problem(): string {
    if (this.open && this.open.type !== PERSON && !this.open.synced) return explain(new RequestError(403, 'forbidden'));
    return this.error || (this.client.error ? explain(this.client.error) : '');
  }

  /** Opens a chat or a room, or goes back to the list. */
  choose(address: Address | undefined): void {
    location.hash = address ? keyOf(address) : '';
  }

  /** Opens a chat at one of its messages. */
  reveal(address: Address, seq: number): void {
    this.excerpt = new Excerpt(this.api, this.chats.of(address), seq, (work) => void this.attempt(work));
    this.choose(address);
    this.changed();
  }

  /** Returns to the end of the chat. */
  closeExcerpt(): void {
    this.excerpt = undefined;
    this.changed();
  }

  private enter(): void {
    const address = addressed();
    const isRoom = address?.type === LIVE;
    this.watch(isRoom ? address.id : undefined);
    const chat = address && !isRoom ? this.chats.of(address) : undefined;
    if (chat !== this.excerpt?.chat) this.excerpt = undefined;
    if (chat === this.open) return;
    this.open = chat;
    this.editing = undefined;
    this.error = '';
    this.isSeeingEnd = !this.excerpt;
    this.loadingAt = '';
    this.people.forget();
    if (chat) {
      chat.firstUnread = chat.synced && chat.unread ? chat.synced.last_msg_seq - chat.unread + 1 : 0;
      void this.api.sync(chat);
      void this.attempt(() => this.people.load(chat));
    }
    this.changed();
  }

  private async keepAlive(): Promise<void> {
    if (this.status === 'online') await this.backend.session(this.room ? { id: this.room.id, type: LIVE } : this.open).then(this.changed, () => undefined);
  }

  /** Leaves the open room, and joins this one. */
  private watch(id: string | undefined): void {
    if (id === this.room?.id) return;
    this.room?.close();
    this.room = id ? new Room(this.backend, id, this.changed) : undefined;
    this.error = '';
    void this.room?.join();
  }

  /** Shows a failure of the API; the page goes on. */
  async attempt(work: () => Promise<unknown>): Promise<void> {
    try {
      await work();
      this.error = '';
    } catch (error) {
      this.error = explain(error);
    }
    this.changed();
  }

  private onChange(): void {
    const { open, status } = this;
    if (open && this.wasOffline && status === 'online') void this.attempt(() => this.people.load(open));
    this.wasOffline = status === 'offline';
    for (const chat of this.client.chats.values()) {
      if (chat.messages.length > LINES_MAX && (this.isSeeingEnd || chat !== this.open?.synced)) void this.client.evict(chat, LINES_MAX);
    }
    this.changed();
  }

  /** Search results and their excerpts are outside the client's cache. */
  private onUpdate(update: Update): void {
    if (update.state === 'unavailable') return;
    const { reset, messages = [], offset_msg_seq: floor } = update.state === 'gone' ? { reset: true, offset_msg_seq: Infinity } : update;
    const chat = this.chats.of(addressOf(update));
    const removed = new Set(messages.filter((message) => message.revoke || message.is_deleted).map((message) => message.message_seq));
    this.search.drop(chat, (seq) => seq <= floor || removed.has(seq));
    // A restore may have lost the read position.
    if (reset) Object.assign(chat, { seen: undefined, receiptId: '' });
    if (this.excerpt?.chat !== chat) return;
    if (reset && this.excerpt.lines.length) this.closeExcerpt();
    else this.excerpt.update(messages, floor);
  }

  async loadOlder(): Promise<void> {
    const chat = this.open?.synced;
    if (!chat || !hasOlder(chat)) return;
    const state = `${this.status} ${chat.first_seq}`;
    if (this.loadingAt === state) return;
    this.loadingAt = state;
    await this.attempt(async () => {
      await this.client.loadOlder(chat);
      this.loadingAt = '';
    });
  }

  /** The page shows the end of the chat, or has left it. */
  seesEnd(isSeen: boolean): void {
    this.isSeeingEnd = isSeen;
    this.read();
  }

  /** Who looks at the last lines has read them. */
  private read(): void {
    const chat = this.open;
    if (!chat || document.hidden || !this.isSeeingEnd) return;
    const messages = chat.synced?.messages ?? [];
    const received = messages.findLast(({ from_uid }) => from_uid !== this.api.uid);
    if (received && received.message_idstr !== chat.receiptId) {
      chat.receiptId = received.message_idstr;
      void this.tasks.run(`receipt ${keyOf(chat)}`, () => this.api.markRead(chat, chat.receiptId));
    }
    if (!chat.unread || !messages.length) return;
    chat.seen = messages.at(-1);
    void this.tasks.run(`read ${keyOf(chat)}`, async () => chat.seen && this.api.read(chat, chat.seen.message_seq));
    this.changed();
  }

  private async refreshPeople(): Promise<void> {
    if (!this.open || document.hidden || this.status !== 'online') return;
    if (await this.people.refresh().catch(() => false)) this.changed();
  }

  write(text: string): void {
    if (text.trim()) this.send({ kind: 'text', text });
  }

  async beginEdit(chat: Chat, seq: number): Promise<void> {
    const edit = await this.api.beginEdit(chat, seq);
    if (!edit) throw new ApiError('refused', words.gone);
    if (chat === this.open) this.editing = edit;
  }

  endEdit(): void {
    this.editing = undefined;
    this.changed();
  }

  /** After a conflict, the editor stays open on the new version, so that saving again replaces it. */
  async saveEdit(chat: Chat, edit: Edit, text: string): Promise<void> {
    try {
      if (text !== edit.text) await this.api.edit(chat, edit, text);
    } catch (error) {
      if (!(error instanceof RequestError && error.code.endsWith('_conflict'))) throw error;
      const current = await this.api.beginEdit(chat, edit.seq);
      Object.assign(edit, current);
      // The same text means that an earlier attempt succeeded and its response was lost.
      if (current?.text !== text) throw new ApiError('refused', current ? words.conflict : words.gone);
    }
    if (this.editing === edit) this.endEdit();
  }

  async sendPicture(file: Blob): Promise<void> {
    const picture = await pictureOf(file);
    if (picture) this.send({ kind: 'picture', ...picture });
    else this.error = words.noPicture;
    this.changed();
  }

  /** Writes as models answer: word by word. */
  writeSlowly(text: string): void {
    const chat = this.open;
    if (!chat || !text.trim()) return;
    this.closeExcerpt();
    void this.attempt(() => this.backend.writeStream(chat, text));
  }

  private send(content: Content): void {
    const chat = this.open;
    if (!chat) return;
    this.closeExcerpt();
    this.recipients.set(this.client.send(named(chat), payloadOf(content)), this.names.of(chat.id));
  }

  /** The chat may have been evicted, and its ID may belong to someone else by now. */
  async retry(chat: Chat, outgoing: Outgoing): Promise<void> {
    await this.attempt(async () => {
      const address = await this.backend.open(this.recipients.get(outgoing) ?? '', chat.type);
      this.client.retry(Object.assign(outgoing, named(address)));
      this.choose(address);
    });
  }

  /** Opens a person chat or a room, or joins a group. It is created if necessary. */
  async start(name: string, type: number): Promise<void> {
    await this.attempt(async () => this.choose(await this.backend.open(name, type)));
  }

  async invite(chat: Chat, name: string): Promise<void> {
    await this.attempt(async () => {
      if (!isName(name)) throw new ApiError('refused', words.badName);
      await this.backend.open(this.names.of(chat.id), chat.type, name);
      await this.people.load(chat);
    });
  }

  async leave(chat: Chat): Promise<void> {
    await this.attempt(async () => {
      await this.backend.leave(chat.id);
      this.choose(undefined);
      await this.api.sync(chat);
    });
  }
}
