// The messages around a search result. They are loaded on their own, because any number of messages may lie between
// them and the end of the chat. Once they reach the end, the chat's own lines replace them.

import { hasOlder, type Message } from '../client/sync';
import type { Api } from './api';
import { type Chat, type Line, lineOf } from './chats';
import { ApiError } from './http';
import { words } from './words';

export class Excerpt {
  /** Whether the lines start with the chat's first message. */
  isWhole = false;
  /** Whether they are shown instead of the chat's lines. */
  isDetached = true;
  private messages: Message[] = [];
  /** Stays set after a failure, because every render would otherwise repeat the request. */
  private isLoading = false;

  constructor(
    private readonly api: Api,
    readonly chat: Chat,
    readonly seq: number,
    private readonly attempt: (work: () => Promise<void>) => void,
  ) {
    this.load(async () => {
      await api.sync(chat);
      const [older, newer] = await Promise.all([api.history(chat, seq + 1), api.historyAfter(chat, seq)]);
      this.prepend(older);
      await this.append(newer);
      if (older.at(-1)?.message_seq !== seq) throw new ApiError('refused', words.gone);
    });
  }

  get lines(): Line[] {
    return this.messages.map(lineOf);
  }

  /** Applies the changes that a sync has reported. */
  update(changed: Message[], floor: number): void {
    const bySeq = new Map(changed.map((message) => [message.message_seq, message]));
    this.messages = this.messages.filter(({ message_seq }) => message_seq > floor).map((message) => bySeq.get(message.message_seq) ?? message);
  }

  loadOlder(): void {
    const first = this.messages[0];
    if (first && !this.isWhole) this.load(async () => this.prepend(await this.api.history(this.chat, first.message_seq)));
  }

  loadNewer(): void {
    const last = this.messages.at(-1);
    if (last) this.load(async () => this.append(await this.api.historyAfter(this.chat, last.message_seq)));
  }

  private load(work: () => Promise<void>): void {
    if (this.isLoading) return;
    this.isLoading = true;
    this.attempt(async () => {
      await work();
      this.isLoading = false;
    });
  }

  private prepend(messages: Message[]): void {
    this.messages.unshift(...messages);
    this.isWhole = (messages[0]?.message_seq ?? 1) <= 1;
  }

  private async append({ messages, hasMore }: { messages: Message[]; hasMore: boolean }): Promise<void> {
    this.messages.push(...messages);
    if (hasMore) return;
    const [{ synced }, first] = [this.chat, this.messages[0]?.message_seq ?? Infinity];
    while (synced && hasOlder(synced) && synced.first_seq > first) await this.api.client.loadOlder(synced);
    this.isDetached = false;
  }
}
