// Applies the events `message_changes` and `members_changed` to the cache.

import { newestIndex } from './messages';
import { type Parts, PUSHES_PER_SYNC, type Syncer } from './syncer';
import type { Channel, Chat, Message } from './types';

/** Further change events are dropped, and a sync fetches their changes. */
const QUEUED_EVENTS_MAX = 1000;
/** What a change replaces if it has a higher version. */
const VERSIONED_FIELDS = ['version', 'payload', 'setting', 'updated_at_ms', 'revoke', 'revoker', 'is_deleted'] as const;
/** What a recalled or deleted message loses. */
const CONTENT_FIELDS = ['stream_data', 'event_meta', 'end', 'stalled', 'readed_count'] as const;

/** The current state of a changed message. It has a `payload` only if that has just changed, and is small. */
type Change = Pick<Message, 'message_idstr' | 'message_seq'> & Partial<Message>;

/** Without `messages`, it asks for a sync. */
export type ChangeEvent = Channel & { change_counter?: number; messages?: Change[] };

export type MembersEvent = Channel & { member_count: number; members_version: number };

/** The message after a change. `undefined` if its content has changed, but is not in the event. */
function withChange(old: Message, change: Change): Message | undefined {
  const age = Number(old.version ?? 0) - Number(change.version);
  if (old.is_deleted || age > 0) return old;
  const mine = old.reactions?.find((reaction) => reaction.mine)?.emoji;
  const message: Message = {
    ...old,
    reactions: (change.reactions ?? []).map((reaction) => ({ ...reaction, mine: reaction.emoji === mine })),
    is_pinned: change.is_pinned ?? 0,
    readed_count: change.readed_count ?? old.readed_count ?? 0,
  };
  if (age < 0) {
    if (change.payload === undefined) return undefined;
    for (const name of VERSIONED_FIELDS) Object.assign(message, { [name]: change[name] });
    if (change.revoke || change.is_deleted) for (const name of CONTENT_FIELDS) delete message[name];
  }
  // As in a response of `/sync`.
  if (!message.reactions?.length) delete message.reactions;
  if (!message.is_pinned) delete message.is_pinned;
  if (!message.readed_count) delete message.readed_count;
  return message;
}

export class Changes {
  private readonly parts: Parts;
  private readonly syncer: Syncer;
  private queuedCount = 0;
  /** The counter of the last event that was applied to a message. */
  private readonly counters = new WeakMap<Message, number>();
  /** The messages that have changed since each chat got its cursor. */
  private readonly changedSeqs = new WeakMap<Chat, { cursor: string; seqs: Set<number> }>();

  constructor(parts: Parts, syncer: Syncer) {
    this.parts = parts;
    this.syncer = syncer;
  }

  /** An event waits for the reads in flight, because their responses may be older. */
  receive(event: ChangeEvent): void {
    if (this.queuedCount >= QUEUED_EVENTS_MAX) return this.syncer.syncThrottled();
    this.queuedCount += 1;
    void this.syncer.inOrder(async () => {
      this.queuedCount -= 1;
      this.apply(event);
    });
  }

  receiveMembers(event: MembersEvent): void {
    const { app, cache } = this.parts;
    this.syncer.applyPush(() => {
      const chat = cache.get(event);
      if (!chat || event.members_version <= (chat.members_version ?? 0)) return;
      chat.member_count = event.member_count;
      chat.members_version = event.members_version;
      app.membersChanged(chat);
      cache.changed(chat);
    });
  }

  private apply({ change_counter: counter = 0, messages: changes, ...channel }: ChangeEvent): void {
    const { app, cache } = this.parts;
    // Also for a chat that is not cached, such as a group that the user has just joined.
    if (!changes) return void this.syncer.sync(channel);
    const chat = cache.get(channel);
    if (!chat) return;
    if (!chat.cursor) return void this.syncer.sync(chat);
    if (counter <= (chat.change_counter ?? 0)) return;
    const messages = changes.flatMap((change) => this.applyToMessage(chat, change, counter) ?? []);
    const seqs = this.seqsChangedSince(chat, chat.cursor);
    for (const change of changes) seqs.add(change.message_seq);
    if (seqs.size > (PUSHES_PER_SYNC + this.syncer.phase) / 2) void this.syncer.sync(chat);
    if (messages.length) app.updated({ ...chat, messages });
    cache.changed(chat);
  }

  private seqsChangedSince(chat: Chat, cursor: string): Set<number> {
    const known = this.changedSeqs.get(chat);
    const seqs = known?.cursor === cursor ? known.seqs : new Set<number>();
    this.changedSeqs.set(chat, { cursor, seqs });
    return seqs;
  }

  /** Returns the message, if the change could be applied. */
  private applyToMessage(chat: Chat, change: Change, counter: number): Message | undefined {
    const index = newestIndex(chat.messages, (cached) => cached.message_idstr === change.message_idstr && cached.message_seq === change.message_seq);
    const old = chat.messages[index];
    if (!old) {
      // An older message has its current state when it is loaded, but the app may keep a copy.
      if (change.message_seq >= chat.first_seq || this.parts.app.wantsUpdates) void this.syncer.sync(chat);
      return undefined;
    }
    if (counter < (this.counters.get(old) ?? 0)) return undefined;
    const message = withChange(old, change);
    if (message) {
      this.counters.set(message, counter);
      chat.messages[index] = message;
    } else {
      void this.syncer.sync(chat);
    }
    return message;
  }
}
