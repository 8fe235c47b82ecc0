// Background requests that must eventually succeed.

import { RequestError } from '../client/sync';

/** The backoff after a temporary failure. */
const RETRY_MS = 5000;

export class Tasks {
  /** Tasks in flight, and whether each must run again. */
  private readonly running = new Map<string, boolean>();

  constructor(private readonly changed: () => void) {}

  /** Runs one task per key at a time, once more if it was requested meanwhile, and retries temporary failures. */
  async run(key: string, task: () => Promise<unknown>): Promise<void> {
    if (this.running.has(key)) return void this.running.set(key, true);
    do {
      this.running.set(key, false);
      try {
        await task();
      } catch (error) {
        if (error instanceof RequestError && error.isTemporary) {
          this.running.set(key, true);
          await new Promise((wake) => setTimeout(wake, RETRY_MS));
        }
      }
      this.changed();
    } while (this.running.get(key));
    this.running.delete(key);
  }
}
