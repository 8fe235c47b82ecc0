// Keeps each chat's newest messages in the storage, for a start without a connection. A sync repairs whatever it misses.

import type { ChatCache } from './cache';
import { isValidChannel, keyOf } from './channels';
import { newestOf, PAGE_SIZE } from './messages';
import { CHAT_PREFIX, type ClientStorage, Records } from './storage';
import type { Timers } from './timing';
import type { Channel, Chat } from './types';

const STORE_DELAY_MS = 1000;

export class StoredChats {
  private readonly records: Records<Chat>;
  private readonly cache: ChatCache;
  private readonly timers: Timers;
  private readonly changedKeys = new Set<string>();

  constructor(storage: ClientStorage, uid: string, cache: ChatCache, timers: Timers) {
    this.records = new Records(storage, CHAT_PREFIX, uid);
    this.cache = cache;
    this.timers = timers;
  }

  load(): Promise<void> {
    return this.records.read((chats) => {
      for (const chat of chats) if (isValidChannel(chat) && Array.isArray(chat.messages)) this.cache.restore(chat);
    });
  }

  changed(chat: Channel): void {
    this.changedKeys.add(keyOf(chat));
    if (!this.timers.has('store chats')) this.timers.set('store chats', STORE_DELAY_MS, () => this.store());
  }

  store(): void {
    for (const key of this.changedKeys) {
      const chat = this.cache.chats.get(key);
      if (chat) void this.records.set(key, { ...chat, ...newestOf(chat, PAGE_SIZE) });
      else this.records.remove(key);
    }
    this.changedKeys.clear();
  }

  erase(): Promise<void> {
    return this.records.erase();
  }
}
