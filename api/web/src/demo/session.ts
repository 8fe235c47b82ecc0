// What a user who has logged in does: keeps up with the server, reads and writes.

import type { EventNotification, RecvMessage } from 'easyjssdk';
import { type Address, type Api, GROUP, LIVE, UNREAD_CLEAR } from './api';
import type { Backend } from './backend';
import { Changes, type Edit } from './changes';
import {
  change, type Chat, Chats, cutAtHole, hear, keyOf, lastLoaded, type Line, lineOf, merge, shorten, summarize,
  unreadOf,
} from './chats';
import { Connection, isRefusal, newNumber, type Status } from './connection';
import { type Content, contentOf, payloadOf } from './content';
import { explain } from './errors';
import { Excerpt } from './excerpt';
import { ApiError } from './http';
import { pictureOf } from './picture';
import { People } from './people';
import { Room } from './room';
import { Search } from './search';
import { Streams } from './streams';
import { Tasks } from './tasks';
import { words } from './words';

/** How often who is online is asked, while the page is seen. */
const PRESENCE_MS = 15_000;
/** When the server is told once more what was read, if it could not be. */
const AGAIN_MS = 5000;
/** Pages that are loaded at once after a long absence. */
const PAGES_MAX = 10;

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
  readonly chats = new Chats();
  readonly people: People;
  readonly changes: Changes;
  readonly search: Search;
  status: Status = 'connecting';
  error = '';
  open: Chat | undefined;
  room: Room | undefined;
  editing: Edit | undefined;
  /** The search result at which the chat was opened. */
  excerpt: Excerpt | undefined;
  private isSeeingEnd = true;
  /** The first line, while what comes before it is loaded. */
  private loadingAt = 0;
  private readonly tasks: Tasks;
  private readonly streams: Streams;
  private readonly connection: Connection;

  /** `changed`: there is something new to show. `ended`: the user has to log in again. */
  constructor(
    readonly api: Api,
    readonly backend: Backend,
    private readonly token: string,
    address: string,
    private readonly changed: () => void,
    ended: (why: string) => void,
  ) {
    this.tasks = new Tasks(changed);
    this.people = new People(backend);
    this.changes = new Changes(api, this.tasks, changed);
    this.search = new Search(api, changed);
    this.streams = new Streams(api, this.chats, changed);
    this.connection = new Connection(api.uid, token, address, () => backend.route(), {
      status: (status) => {
        this.status = status;
        changed();
        if (status === 'online') void this.catchUp();
      },
      ended: (why, reason) => ended(why === 'kicked' ? words.kicked : `${words.refused} ${reason}`),
      got: (message) => this.got(message),
      event: (event: EventNotification) => this.streams.heard(event),
      answered: (clientNo, seq, id, reason) => this.answered(clientNo, seq, id, reason),
    });
    addEventListener('hashchange', () => this.enter());
    document.addEventListener('visibilitychange', () => {
      this.read();
      void this.refreshPeople();
    });
    setInterval(() => void this.refreshPeople(), PRESENCE_MS);
    this.enter();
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
    this.loadingAt = 0;
    this.people.forget();
    if (chat) {
      chat.firstUnread = unreadOf(chat) ? chat.read + 1 : 0;
      void this.attempt(() => this.load(chat));
    }
    this.changed();
  }

  /** Leaves the open room, and joins this one. */
  private watch(id: string | undefined): void {
    if (id === this.room?.id) return;
    this.room?.close();
    this.room = id ? new Room(this.backend, this.token, id, this.changed) : undefined;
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

  /** After each connection: what came meanwhile. */
  private catchUp(): Promise<void> {
    this.loadingAt = 0;
    return this.attempt(async () => {
      const asked = this.chats.positions();
      this.chats.take(await this.api.conversations(), asked);
      // An outdated edit would override the last message in the list.
      for (const chat of this.chats.sorted()) if (chat !== this.open && chat.extras.has(chat.last)) this.changes.sync(chat);
      if (this.open) await this.load(this.open);
    });
  }

  private async load(chat: Chat): Promise<void> {
    if (!chat.isKnown) await this.learn();
    await this.loadNewest(chat).finally(() => this.changes.sync(chat));
    this.changed();
    if (chat === this.open) await this.people.load(chat);
  }

  /** Fetches the read positions. The client API has no route for a single conversation. */
  private async learn(): Promise<void> {
    const unknown = this.chats.unknown();
    for (const told of await this.api.conversations()) summarize(this.chats.of({ id: told.channel_id, type: told.channel_type }), told);
    // A chat that is not listed had no messages.
    for (const chat of unknown) chat.isKnown = true;
  }

  private learnInBackground(): void {
    void this.tasks.run('positions', () => this.learn());
  }

  private async loadNewest(chat: Chat): Promise<void> {
    const known = lastLoaded(chat);
    let first = 0;
    // Back to where the lines ended, if that is not too far.
    for (let pages = 0; pages < PAGES_MAX; pages += 1) {
      const page = await this.api.history(chat, first);
      merge(chat, page.map(lineOf));
      first = page[0]?.message_seq ?? 1;
      if (first <= known + 1 || !known) break;
    }
    cutAtHole(chat);
    if (first <= 1) chat.isWhole = true;
    this.read();
    await this.streams.catchUp(chat);
  }

  async loadOlder(): Promise<void> {
    const chat = this.open;
    const first = chat?.lines[0]?.seq;
    if (!chat || !first || chat.isWhole || this.loadingAt === first) return;
    // Set until it has worked, or there is a new connection: a page that is drawn again asks again.
    this.loadingAt = first;
    await this.attempt(async () => {
      const page = await this.api.history(chat, first);
      merge(chat, page.map(lineOf));
      chat.isWhole = (page[0]?.message_seq ?? 1) <= 1;
      this.loadingAt = 0;
    });
  }

  private got(message: RecvMessage): void {
    const { channelId: id, channelType: type, messageSeq: seq, fromUid: from, timestamp: time, clientMsgNo: clientNo = '' } = message;
    // A host also receives a room's messages here, as a member.
    if (type === LIVE) return;
    if (message.header?.syncOnce) return this.commanded(message.payload);
    // What is not stored has no place among the lines.
    if (!seq) return;
    const chat = this.chats.of({ id, type });
    const line: Line = { seq, id: message.messageId, clientNo, from, time, content: contentOf(message.payload), state: 'sent' };
    line.wantsReceipt = message.setting?.receipt;
    line.isStream = message.setting?.stream;
    if (line.isStream) line.stream = 'whole';
    hear(chat, line, from === this.api.uid);
    if (!chat.isKnown) this.learnInBackground();
    if (seq <= lastLoaded(chat) + 1) merge(chat, [line]);
    else if (chat === this.open) void this.attempt(() => this.loadNewest(chat));
    if (this.isSeeingEnd || chat !== this.open) shorten(chat);
    this.read();
    this.changed();
  }

  /** Messages have changed, or the user has read a chat on another device. A command only triggers a sync, so forging one changes nothing. */
  private commanded(payload: { cmd?: string; param?: { channel_id?: string; channel_type?: number; unread?: number } }): void {
    const { channel_id = '', channel_type = 0, unread = 0 } = payload?.param ?? {};
    const chat = this.chats.find({ id: channel_id, type: channel_type });
    if (!chat) return;
    this.changes.notified(chat, payload.cmd ?? '');
    // The device that has read the chat gets the command too, and already has this count.
    if (payload.cmd === UNREAD_CLEAR && (!chat.isKnown || unreadOf(chat) > unread)) this.learnInBackground();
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
    this.changes.markRead(chat);
    const seq = lastLoaded(chat);
    if (seq <= chat.saved) return;
    const { saved } = chat;
    Object.assign(chat, { read: Math.max(chat.read, seq), saved: seq });
    this.changed();
    void this.attempt(async () => {
      try {
        await this.api.read(chat, seq);
      } catch (error) {
        if (error instanceof ApiError && error.code === 'forbidden') throw error;
        setTimeout(() => {
          chat.saved = saved;
          this.read();
        }, AGAIN_MS);
        throw error;
      }
    });
  }

  private async refreshPeople(): Promise<void> {
    if (!this.open || document.hidden || this.status !== 'online') return;
    if (await this.people.refresh().catch(() => false)) this.changed();
  }

  write(text: string): void {
    if (text.trim()) this.send({ kind: 'text', text });
  }

  async beginEdit(chat: Chat, seq: number): Promise<void> {
    const edit = await this.changes.beginEdit(chat, seq);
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
      if (text !== edit.text) await this.changes.edit(chat, edit, text);
    } catch (error) {
      if (!(error instanceof ApiError && error.code.endsWith('_conflict'))) throw error;
      const current = await this.changes.beginEdit(chat, edit.seq);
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
    const clientNo = newNumber();
    const time = Math.floor(Date.now() / 1000);
    merge(chat, [{ seq: 0, id: '', clientNo, from: this.api.uid, content, time, state: 'sending', wantsReceipt: true }]);
    this.connection.send(chat, payloadOf(content), clientNo);
    this.changed();
  }

  /** Sends a refused line once more. */
  retry(chat: Chat, line: Line): void {
    change(chat, line.clientNo, () => ({ ...line, state: 'sending' }));
    this.connection.send(chat, payloadOf(line.content), line.clientNo);
    this.changed();
  }

  private answered(clientNo: string, seq: number, id: string, reason: number): void {
    const chat = this.chats.waitingFor(clientNo);
    if (!chat) return;
    change(chat, clientNo, (line) => {
      if (isRefusal(reason)) return { ...line, state: 'failed', reason };
      const sent: Line = { ...line, seq, id, state: 'sent' };
      hear(chat, sent, true);
      return sent;
    });
    if (!isRefusal(reason) && seq > lastLoaded(chat) + 1) void this.attempt(() => this.loadNewest(chat));
    merge(chat, []);
    this.changed();
  }

  async join(id: string): Promise<void> {
    await this.attempt(() => this.backend.addMembers(id, [this.api.uid]));
    if (!this.error) this.choose({ id, type: GROUP });
  }

  /** Opens a room, creating it if necessary. */
  async openRoom(id: string): Promise<void> {
    await this.attempt(() => this.backend.ensureRoom(id));
    if (!this.error) this.choose({ id, type: LIVE });
  }

  async invite(chat: Chat, uid: string): Promise<void> {
    await this.attempt(async () => {
      await this.backend.addMembers(chat.id, [uid]);
      await this.people.load(chat);
    });
  }

  async leave(chat: Chat): Promise<void> {
    await this.attempt(async () => {
      await this.backend.leave(chat.id);
      this.chats.forget(chat);
      this.choose(undefined);
    });
  }
}
