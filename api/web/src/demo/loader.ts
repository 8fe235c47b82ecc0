// Loads pages of history. The view requests one on every render while the user is near the edge of the lines.

import { explain } from './errors';

/** Requests are ignored for this long after a failure. */
const BACKOFF_MS = 2000;

export class Loader {
  /** Why the last load failed. */
  error = '';
  private isBusy = false;

  constructor(private readonly changed: () => void) {}

  /** Runs one load at a time. The render after it requests the next page, or the failed one again. */
  async run(load: () => Promise<void>): Promise<void> {
    if (this.isBusy) return;
    this.isBusy = true;
    try {
      await load();
      this.error = '';
    } catch (error) {
      this.error = explain(error);
      this.changed();
      await new Promise((wake) => setTimeout(wake, BACKOFF_MS));
    }
    this.isBusy = false;
    this.changed();
  }
}
