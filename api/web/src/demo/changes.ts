// Edits, recalls, reactions and read receipts. The server's feeds hold their latest state; a notification only
// triggers a sync. That state is kept apart from the lines, so a late history page or RECV cannot undo a change.

import type { Api } from './api';
import { type Chat, keyOf, type Line, lineOf } from './chats';
import { newNumber } from './connection';
import { contentOf, payloadOf } from './content';
import type { Tasks } from './tasks';

/** A message that is being edited, with the version that the edit replaces. */
export type Edit = { id: string; seq: number; text: string; version: string; epoch: string };

/** A line with its latest content. */
export function latest(chat: Chat, line: Line): Line {
  const extra = chat.extras.get(line.seq);
  if (extra?.is_mutual_deleted || extra?.revoke) {
    return { ...line, content: { kind: 'removed', isRecalled: !extra.is_mutual_deleted } };
  }
  if (!extra?.edited_at || line.content.kind === 'removed') return line;
  return { ...line, content: contentOf(extra.content_edit), isEdited: true };
}

/** The users who reacted to a line, by emoji. */
export function reactionsOf(chat: Chat, line: Line): Map<string, string[]> {
  const users = new Map<string, string[]>();
  for (const [uid, emoji] of chat.reactions.get(line.id) ?? []) {
    if (!users.has(emoji)) users.set(emoji, []);
    users.get(emoji)?.push(uid);
  }
  return users;
}

/** The reader count of a user's lines, by seq. The feed skips some, but reading a line implies reading earlier ones. */
export function readCounts(chat: Chat, lines: Line[], uid: string): Map<number, number> {
  const counts = new Map<number, number>();
  let count = 0;
  for (const { seq } of lines.filter((line) => line.from === uid).reverse()) {
    count = Math.max(count, chat.readCounts.get(seq) ?? 0);
    counts.set(seq, count);
  }
  return counts;
}

export class Changes {
  constructor(private readonly api: Api, private readonly tasks: Tasks, private readonly changed: () => void) {}

  sync(chat: Chat): void {
    this.syncExtras(chat);
    this.syncReactions(chat);
  }

  /** Handles a command message that the server sent because of `notify: 1`. */
  notified(chat: Chat, command: string): void {
    if (command === 'messageRevoke' || command === 'syncMessageExtra') this.syncExtras(chat);
    if (command === 'syncMessageReaction') this.syncReactions(chat);
  }

  /** Sends a receipt for the newest loaded line of another user. */
  markRead(chat: Chat): void {
    const line = chat.lines.findLast(({ from }) => from !== this.api.uid);
    if (!line || line.seq <= chat.receipt.seq) return;
    chat.receipt = { seq: line.seq, id: line.id };
    void this.tasks.run(`receipt ${keyOf(chat)}`, () => this.api.markRead(chat, chat.receipt.id));
  }

  async recall(chat: Chat, line: Line): Promise<void> {
    await this.api.recall(chat, line.id);
    this.syncExtras(chat);
  }

  /** Choosing the user's current reaction removes it. */
  async react(chat: Chat, line: Line, emoji: string): Promise<void> {
    const current = chat.reactions.get(line.id)?.get(this.api.uid);
    await this.api.react(chat, line.id, emoji === current ? '' : emoji);
    this.syncReactions(chat);
  }

  /** Reads a message's text together with its version. Returns nothing if it no longer has text. */
  async beginEdit(chat: Chat, seq: number): Promise<Edit | undefined> {
    const [stored] = await this.api.history(chat, seq + 1, 1);
    if (stored?.message_seq !== seq) return undefined;
    const { id, content } = lineOf(stored);
    return content.kind === 'text' ? { id, seq, text: content.text, version: stored.version ?? '0', epoch: this.api.epoch } : undefined;
  }

  async edit(chat: Chat, edit: Edit, text: string): Promise<void> {
    await this.api.edit(chat, edit, payloadOf({ kind: 'text', text }), newNumber());
    this.syncExtras(chat);
  }

  private syncExtras(chat: Chat): void {
    void this.tasks.run(`extras ${keyOf(chat)}`, async () => {
      for (let page; (page = await this.api.extras(chat, chat.cursors.extras)).length; ) {
        for (const extra of page) {
          chat.extras.set(extra.message_seq, extra);
          if (extra.readed_count) chat.readCounts.set(extra.message_seq, extra.readed_count);
          chat.cursors.extras = extra.extra_version;
        }
        this.changed();
      }
      // Messages sent through the HTTP API, such as streams, have no receipts in the feed.
      const own = chat.lines.findLast(({ from, seq }) => from === this.api.uid && seq > 0);
      if (own && !own.wantsReceipt) chat.readCounts.set(own.seq, await this.api.readCount(chat, own.id));
    });
  }

  private syncReactions(chat: Chat): void {
    void this.tasks.run(`reactions ${keyOf(chat)}`, async () => {
      for (let page; (page = await this.api.reactions(chat, chat.cursors.reactions)).length; ) {
        for (const { message_id, uid, emoji, is_deleted, seq } of page) {
          const users = chat.reactions.get(message_id) ?? new Map<string, string>();
          if (is_deleted) users.delete(uid);
          else users.set(uid, emoji);
          chat.reactions.set(message_id, users);
          chat.cursors.reactions = seq;
        }
      }
    });
  }
}
