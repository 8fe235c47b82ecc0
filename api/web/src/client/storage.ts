// The storage that the app supplies, and the client's keys in it.

/** Strings that survive a restart. React Native's `AsyncStorage` has these methods. */
export type ClientStorage = {
  getAllKeys(): Promise<readonly string[]>;
  getItem(key: string): Promise<string | null>;
  /** Must reject if it did not store the value. */
  setItem(key: string, value: string): Promise<void>;
  removeItem(key: string): Promise<void>;
  /** Reports the keys that other tabs change, until the returned function is called. */
  subscribe?(listener: (key: string) => void): () => void;
};

export const OUTBOX_PREFIX = 'jindou-outbox/';
export const CHAT_PREFIX = 'jindou-chat/';

/** One user's records of one kind. Each has its own key, so that tabs never overwrite each other's. */
export class Records<T> {
  private readonly storage: ClientStorage;
  private readonly prefix: string;
  /** The last unfinished write of each key. */
  private readonly writes = new Map<string, Promise<boolean>>();
  private writeCount = 0;
  private isErased = false;

  constructor(storage: ClientStorage, kind: string, uid: string) {
    this.storage = storage;
    this.prefix = `${kind}${encodeURIComponent(uid)}/`;
  }

  /** Reads all records, and repeats that until no write of this client has interfered. */
  async read(use: (records: T[]) => void): Promise<void> {
    for (;;) {
      const writeCount = this.writeCount;
      await Promise.all(this.writes.values());
      const texts = await Promise.all((await this.keys()).map((key) => this.storage.getItem(key)));
      if (writeCount === this.writeCount) return use(texts.flatMap((text) => this.parse(text)));
    }
  }

  /** Resolves to whether the record was stored. */
  set(id: string, record: T): Promise<boolean> {
    return this.isErased ? Promise.resolve(false) : this.write(this.prefix + id, (key) => this.storage.setItem(key, JSON.stringify(record)));
  }

  remove(id: string): void {
    void this.write(this.prefix + id, (key) => this.storage.removeItem(key));
  }

  /** Removes all records, and stores no more. */
  async erase(): Promise<void> {
    this.isErased = true;
    await Promise.all(this.writes.values());
    await Promise.all((await this.keys()).map((key) => this.storage.removeItem(key)));
  }

  subscribe(listener: () => void): (() => void) | undefined {
    return this.storage.subscribe?.((key) => key.startsWith(this.prefix) && listener());
  }

  private async keys(): Promise<string[]> {
    return (await this.storage.getAllKeys()).filter((key) => key.startsWith(this.prefix));
  }

  /** A corrupt record must not hide the others. */
  private parse(text: string | null): T[] {
    try {
      const record = JSON.parse(text ?? 'null');
      return record ? [record] : [];
    } catch {
      return [];
    }
  }

  /** Starts at once, because the page may be about to unload, unless the key has an unfinished write. */
  private write(key: string, change: (key: string) => Promise<void>): Promise<boolean> {
    const attempt = async () => {
      try {
        await change(key);
        return true;
      } catch {
        return false;
      }
    };
    const write = this.writes.get(key)?.then(attempt) ?? attempt();
    this.writeCount += 1;
    this.writes.set(key, write);
    void write.then(() => this.writes.get(key) === write && this.writes.delete(key));
    return write;
  }
}
