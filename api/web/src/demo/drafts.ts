// What is typed and not sent. A draft is the `data` of the chat's settings, so the user's other devices show it too.

import type { SyncClient } from '../client/sync';
import { named } from './api';
import { type Chat, keyOf } from './chats';
import { sizeOf } from './limits';
import { Tasks } from './tasks';

/** The server's limit for `data`, in bytes. */
const SIZE_MAX = 1024;
/** The delay between the last keystroke and the request. */
const SAVE_MS = 1000;

/** A longer draft is never cut. It stays in this page, and clears the saved one. */
export const isSavable = (text: string): boolean => sizeOf(text) <= SIZE_MAX;

const savedOf = (chat: Chat): string => chat.synced?.data ?? '';

export class Drafts {
  /** These take precedence over the saved drafts, so that a sync never replaces what is being typed. */
  private readonly unsaved = new Map<Chat, string>();
  /** Chats whose last request has not succeeded, so that the server may have another draft than the cache. */
  private readonly unconfirmed = new Set<Chat>();
  private timer: number | undefined;
  private readonly tasks: Tasks;

  constructor(private readonly client: SyncClient, private readonly changed: () => void) {
    this.tasks = new Tasks(changed);
  }

  of(chat: Chat): string {
    return this.unsaved.get(chat) ?? savedOf(chat);
  }

  set(chat: Chat, text: string): void {
    this.unsaved.set(chat, text);
    clearTimeout(this.timer);
    this.timer = window.setTimeout(() => this.flush(), text ? SAVE_MS : 0);
    this.changed();
  }

  flush(): void {
    for (const chat of this.unsaved.keys()) void this.tasks.run(keyOf(chat), () => this.save(chat));
  }

  private async save(chat: Chat): Promise<void> {
    const text = this.unsaved.get(chat);
    if (text === undefined) return;
    const data = isSavable(text) ? text : '';
    if (data !== savedOf(chat) || this.unconfirmed.has(chat)) {
      this.unconfirmed.add(chat);
      await this.client.setSettings(named(chat), { data });
      this.unconfirmed.delete(chat);
    }
    // A current cache has this draft, or a later one from another device.
    const isCacheCurrent = this.client.status === 'online' && !this.client.error;
    if (isCacheCurrent && this.unsaved.get(chat) === data) this.unsaved.delete(chat);
  }
}
