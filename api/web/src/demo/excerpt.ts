// The messages around a search result. They are loaded on their own, because any number of messages may lie between
// them and the end of the chat. Once they reach the end, they join the chat's lines.

import type { Api } from './api';
import { type Chat, cutAtHole, type Line, lineOf, merge } from './chats';
import { ApiError } from './http';
import { words } from './words';

export class Excerpt {
  lines: Line[] = [];
  /** Whether the lines start with the chat's first message. */
  isWhole = false;
  /** Whether they are shown instead of the chat's lines. */
  isDetached = true;
  /** Stays set after a failure, because every render would otherwise repeat the request. */
  private isLoading = false;

  constructor(
    private readonly api: Api,
    readonly chat: Chat,
    readonly seq: number,
    private readonly attempt: (work: () => Promise<void>) => void,
  ) {
    this.load(async () => {
      const [older, newer] = await Promise.all([api.history(chat, seq + 1), api.historyAfter(chat, seq)]);
      this.prepend(older.map(lineOf));
      this.append(newer.messages.map(lineOf), newer.hasMore);
      if (older.at(-1)?.message_seq !== seq) throw new ApiError('refused', words.gone);
    });
  }

  loadOlder(): void {
    const first = this.lines[0];
    if (first && !this.isWhole) this.load(async () => this.prepend((await this.api.history(this.chat, first.seq)).map(lineOf)));
  }

  loadNewer(): void {
    const last = this.lines.at(-1);
    if (!last) return;
    this.load(async () => {
      const { messages, hasMore } = await this.api.historyAfter(this.chat, last.seq);
      this.append(messages.map(lineOf), hasMore);
    });
  }

  private load(work: () => Promise<void>): void {
    if (this.isLoading) return;
    this.isLoading = true;
    this.attempt(async () => {
      await work();
      this.isLoading = false;
    });
  }

  private prepend(lines: Line[]): void {
    this.lines.unshift(...lines);
    this.isWhole = (lines[0]?.seq ?? 1) <= 1;
  }

  private append(lines: Line[], hasMore: boolean): void {
    this.lines.push(...lines);
    if (hasMore) return;
    merge(this.chat, this.lines);
    this.chat.isWhole ||= this.isWhole;
    cutAtHole(this.chat);
    this.isDetached = false;
  }
}
