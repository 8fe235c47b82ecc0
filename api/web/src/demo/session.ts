// What a user who has logged in does. The sync client (../client/sync.ts) keeps the chats up to date.

import { browserStorage, hasOlder, type Outgoing, RequestError, SyncClient, type Update } from '../client/sync';
import { type Address, addressOf, Api, DEVICE_FLAG, type Edit, GROUP, LIVE, PERSON } from './api';
import type { Backend } from './backend';
import { type Chat, Chats, keyOf } from './chats';
import { Composer } from './composer';
import { Drafts } from './drafts';
import { explain } from './errors';
import { Excerpt } from './excerpt';
import { ApiError, BASE } from './http';
import { Loader } from './loader';
import { Members } from './members';
import { Names } from './names';
import { Partner } from './partner';
import { Room } from './room';
import { Search } from './search';
import { Tasks } from './tasks';
import { words } from './words';

/** How often presence is polled while the page is visible. */
const PRESENCE_MS = 5000;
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
  readonly drafts: Drafts;
  readonly composer: Composer;
  readonly search: Search;
  open: Chat | undefined;
  /** The other user of the open chat, or its member list if that is shown. */
  partner: Partner | undefined;
  members: Members | undefined;
  room: Room | undefined;
  editing: Edit | undefined;
  /** The search result at which the chat was opened. */
  excerpt: Excerpt | undefined;
  private error = '';
  private isSeeingEnd = true;
  private wasOnline = false;
  /** Loads the open chat's older messages. */
  private history: Loader;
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
      // The demo reuses uids, but the next owner has another token.
      storage: browserStorage(`jindou-demo-${token.slice(0, 8)}`),
      onChange: () => this.onChange(),
      onUpdate: (update) => this.onUpdate(update),
      onMembers: (group) => group.channel_id === this.members?.group.id && this.members.refresh(),
      onEnd: (reason) => ended({ 2: words.expired, 12: words.kicked }[reason] ?? `${words.refused} ${reason}`),
    });
    this.api = new Api(uid, this.client);
    this.chats = new Chats(this.client, uid);
    this.tasks = new Tasks(changed);
    this.names = new Names(backend, changed);
    this.drafts = new Drafts(this.client, changed);
    this.composer = new Composer(this.client, backend, this.names, this.drafts);
    this.history = new Loader(changed);
    this.search = new Search(this.api, changed);
    for (const event of ['online', 'offline']) addEventListener(event, () => this.client.reconnect());
    addEventListener('hashchange', () => this.enter());
    document.addEventListener('visibilitychange', () => {
      if (document.hidden) this.drafts.flush();
      else void this.client.sync();
      this.refreshPeople();
    });
    setInterval(() => this.refreshPeople(), PRESENCE_MS);
    setInterval(() => void this.keepAlive(), KEEP_ALIVE_MS);
    this.enter();
  }

  get status(): 'connecting' | 'online' | 'offline' {
    return this.client.status === 'closed' ? 'offline' : this.client.status;
  }

  private get loader(): Loader {
    return this.excerpt?.isDetached ? this.excerpt.loader : this.history;
  }

  /** The failure of the last action or load, which the user can dismiss. */
  get failure(): string {
    return this.error || this.loader.error;
  }

  /** That failure, or why the room or the chats cannot be shown. */
  get problem(): string {
    if (this.open && this.open.type !== PERSON && !this.open.synced) return explain(new RequestError(403, 'forbidden'));
    return this.failure || this.room?.error || (this.client.error ? explain(this.client.error) : '');
  }

  dismissFailure(): void {
    this.error = this.loader.error = '';
    this.changed();
  }

  /** Opens a chat or a room, or goes back to the list. */
  choose(address: Address | undefined): void {
    location.hash = address ? keyOf(address) : '';
  }

  /** Opens a chat at one of its messages. */
  reveal(address: Address, seq: number): void {
    this.excerpt = new Excerpt(this.api, this.chats.of(address), seq, new Loader(this.changed), () => (this.error = words.gone));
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
    this.history = new Loader(this.changed);
    this.members = undefined;
    this.partner = chat?.type === PERSON ? new Partner(this.client, this.backend, chat.id, this.changed) : undefined;
    this.drafts.flush();
    if (chat) {
      chat.firstUnread = chat.synced && chat.unread ? chat.synced.last_msg_seq - chat.unread + 1 : 0;
      void this.api.sync(chat);
      // The partner's name arrives with the response.
      void this.keepAlive().then(() => this.refreshPeople());
    }
    this.changed();
  }

  toggleMembers(): void {
    this.members = this.open && !this.members ? new Members(this.client, this.open, this.changed) : undefined;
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

  /** Shows a failure, and returns whether the work has succeeded. */
  async attempt(work: () => unknown): Promise<boolean> {
    this.error = '';
    try {
      await work();
      return true;
    } catch (error) {
      this.error = explain(error);
      return false;
    } finally {
      this.changed();
    }
  }

  private onChange(): void {
    const isOnline = this.status === 'online';
    if (isOnline && !this.wasOnline) {
      this.refreshPeople();
      this.drafts.flush();
    }
    this.wasOnline = isOnline;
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

  loadOlder(): void {
    const chat = this.open?.synced;
    if (chat && hasOlder(chat)) void this.history.run(() => this.client.loadOlder(chat));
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

  private refreshPeople(): void {
    if (document.hidden || this.status !== 'online') return;
    this.partner?.refresh();
    this.members?.refresh();
  }

  /** Sends with the composer, and shows the end of the chat. */
  write(send: () => void | Promise<void>): void {
    this.closeExcerpt();
    void this.attempt(send);
  }

  sendPictures(chat: Chat, files: FileList | null | undefined): void {
    for (const file of files ?? []) this.write(() => this.composer.sendPicture(chat, file));
  }

  retry(outgoing: Outgoing): Promise<boolean> {
    return this.attempt(async () => this.choose(await this.composer.retry(outgoing)));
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

  /** Opens a person chat or a room, or joins a group. It is created if necessary. */
  start(name: string, type?: number): Promise<boolean> {
    return this.attempt(async () => this.choose(await this.backend.open(name, type ?? (await this.typeOf(name)))));
  }

  /** What a name most likely means: a chat in the list, then an existing user, group or room, then a future user. */
  private async typeOf(name: string): Promise<number> {
    const listed = this.chats.sorted().find((chat) => this.names.of(chat.id) === name);
    if (listed) return listed.type;
    const { uid, group_id, room_id } = await this.backend.lookUp(name);
    if (!uid && group_id) return GROUP;
    return !uid && room_id ? LIVE : PERSON;
  }

  invite(group: Chat, name: string): Promise<boolean> {
    return this.attempt(() => this.backend.open(this.names.of(group.id), GROUP, name));
  }

  leave(group: Chat): Promise<boolean> {
    return this.attempt(async () => {
      await this.backend.leave(group.id);
      this.close(group);
      await this.api.sync(group);
    });
  }

  async delete(chat: Chat): Promise<void> {
    // A group from which the user was removed is listed only for its rejected messages.
    if (chat.synced) await this.api.delete(chat);
    this.drafts.set(chat, '');
    this.close(chat);
  }

  /** Returns to the list, where rejected messages would keep the chat. */
  private close(chat: Chat): void {
    for (const outgoing of chat.outbox) if (outgoing.state === 'failed') this.client.discard(outgoing);
    if (chat === this.open) this.choose(undefined);
  }
}
