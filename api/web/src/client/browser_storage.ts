// `ClientStorage` for browsers.

import { type ClientStorage, OUTBOX_PREFIX } from './storage';

const OBJECT_STORE = 'records';

/** Strings in IndexedDB. */
class IndexedStrings {
  private readonly name: string;
  private database: Promise<IDBDatabase> | undefined;

  constructor(name: string) {
    this.name = name;
  }

  /** Resolves once the transaction has committed. */
  async run<T>(mode: IDBTransactionMode, operation: (store: IDBObjectStore) => IDBRequest<T>): Promise<T> {
    const transaction = await this.begin(mode);
    const request = operation(transaction.objectStore(OBJECT_STORE));
    // A reload aborts a transaction that waits to commit by itself.
    transaction.commit();
    return new Promise((resolve, reject) => {
      transaction.oncomplete = () => resolve(request.result);
      transaction.onabort = () => reject(transaction.error);
    });
  }

  private async begin(mode: IDBTransactionMode): Promise<IDBTransaction> {
    try {
      return (await (this.database ??= this.open())).transaction(OBJECT_STORE, mode);
    } catch {
      // The browser can close a connection at any time.
      return (await (this.database = this.open())).transaction(OBJECT_STORE, mode);
    }
  }

  private open(): Promise<IDBDatabase> {
    return new Promise((resolve, reject) => {
      const request = indexedDB.open(this.name);
      request.onupgradeneeded = () => request.result.createObjectStore(OBJECT_STORE);
      request.onerror = () => reject(request.error);
      request.onsuccess = () => {
        request.result.onversionchange = () => request.result.close();
        resolve(request.result);
      };
    });
  }
}

/** Returns nothing if `localStorage` is full or forbidden. */
function tryLocal<T>(operation: (local: Storage) => T): T | undefined {
  try {
    return operation(localStorage);
  } catch {
    return undefined;
  }
}

/**
 * Keeps queued messages in `localStorage`, because only its writes finish before a reload. Those that do not fit, and the chats,
 * go to IndexedDB. Clients with the same `name` and user share their outbox.
 */
export function browserStorage(name = 'jindou'): ClientStorage {
  const indexed = new IndexedStrings(name);
  const localPrefix = `${name}:`;
  // iOS has it from 15.4 on. Without it, a tab learns of a message in IndexedDB when it next connects.
  const openChannel = () => (typeof BroadcastChannel === 'undefined' ? undefined : new BroadcastChannel(localPrefix));

  /** `localStorage` notifies the other tabs by itself. */
  async function writeIndexed(key: string, operation: (store: IDBObjectStore) => IDBRequest): Promise<void> {
    await indexed.run('readwrite', operation);
    if (!key.startsWith(OUTBOX_PREFIX)) return;
    const channel = openChannel();
    channel?.postMessage(key);
    channel?.close();
  }

  return {
    async getAllKeys() {
      const localKeys = (tryLocal(Object.keys) ?? []).filter((key) => key.startsWith(localPrefix)).map((key) => key.slice(localPrefix.length));
      const indexedKeys = await indexed.run('readonly', (store) => store.getAllKeys()).catch(() => []);
      return [...new Set([...localKeys, ...indexedKeys.map(String)])];
    },

    async getItem(key) {
      const value = tryLocal((local) => local.getItem(localPrefix + key)) ?? (await indexed.run('readonly', (store) => store.get(key)).catch(() => null));
      return value ?? null;
    },

    async setItem(key, value) {
      const isStored = key.startsWith(OUTBOX_PREFIX) && tryLocal((local) => {
        local.setItem(localPrefix + key, value);
        return true;
      });
      if (isStored) return;
      await writeIndexed(key, (store) => store.put(value, key));
      tryLocal((local) => local.removeItem(localPrefix + key));
    },

    async removeItem(key) {
      tryLocal((local) => local.removeItem(localPrefix + key));
      await writeIndexed(key, (store) => store.delete(key));
    },

    subscribe(listener) {
      const onStorage = ({ key }: StorageEvent) => key?.startsWith(localPrefix) && listener(key.slice(localPrefix.length));
      const channel = openChannel();
      channel?.addEventListener('message', ({ data }) => listener(String(data)));
      addEventListener('storage', onStorage);
      return () => {
        channel?.close();
        removeEventListener('storage', onStorage);
      };
    },
  };
}
