// The messages around a search result. They are loaded on their own, because any number of messages may lie between
// them and the end of the chat. Once they reach the end, the chat's own lines replace them.

import { hasOlder, type Message } from '../client/sync';
import type { Api } from './api';
import { type Chat, type Line, lineOf } from './chats';
import type { Loader } from './loader';

export class Excerpt {
  /** Whether the lines start with the chat's first message. */
  isWhole = false;
  /** Whether they are shown instead of the chat's lines. */
  isDetached = true;
  private messages: Message[] = [];

  /** `onMissing`: the result no longer exists. */
  constructor(
    private readonly api: Api,
    readonly chat: Chat,
    readonly seq: number,
    readonly loader: Loader,
    private readonly onMissing: () => void,
  ) {}

  get lines(): Line[] {
    return this.messages.map(lineOf);
  }

  /** Applies the changes that a sync has reported. */
  update(changed: Message[], floor: number): void {
    const bySeq = new Map(changed.map((message) => [message.message_seq, message]));
    this.messages = this.messages.filter(({ message_seq }) => message_seq > floor).map((message) => bySeq.get(message.message_seq) ?? message);
  }

  /** Without lines, it loads those around the result. */
  loadOlder(): void {
    const first = this.messages[0];
    if (!first) void this.loader.run(() => this.loadAround());
    else if (!this.isWhole) void this.loader.run(async () => this.prepend(await this.api.history(this.chat, first.message_seq)));
  }

  loadNewer(): void {
    const last = this.messages.at(-1);
    if (last) void this.loader.run(async () => this.append(await this.api.historyAfter(this.chat, last.message_seq)));
  }

  private async loadAround(): Promise<void> {
    const { api, chat, seq } = this;
    await api.sync(chat);
    const [older, newer] = await Promise.all([api.history(chat, seq + 1), api.historyAfter(chat, seq)]);
    this.prepend(older);
    if (this.messages.at(-1)?.message_seq !== seq) this.onMissing();
    await this.append(newer);
  }

  /** The history still has the messages of a deleted chat. */
  private get floor(): number {
    return this.chat.synced?.offset_msg_seq ?? 0;
  }

  private prepend(messages: Message[]): void {
    this.messages.unshift(...messages.filter(({ message_seq }) => message_seq > this.floor));
    this.isWhole = (messages[0]?.message_seq ?? 1) <= this.floor + 1;
  }

  private async append({ messages, hasMore }: { messages: Message[]; hasMore: boolean }): Promise<void> {
    this.messages.push(...messages.filter(({ message_seq }) => message_seq > this.floor));
    if (hasMore) return;
    const [{ synced }, first] = [this.chat, this.messages[0]?.message_seq ?? Infinity];
    while (synced && hasOlder(synced) && synced.first_seq > first) await this.api.client.loadOlder(synced);
    this.isDetached = false;
  }
}
