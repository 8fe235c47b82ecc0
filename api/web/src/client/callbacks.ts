// Calls the app without letting it interrupt the client.

import { channelOf } from './channels';
import type { Options } from './options';
import type { Channel, Recv, Update } from './types';

/** Logs an exception or a rejection. Left uncaught, either would end a Node.js process. */
async function guarded(callback: () => unknown): Promise<void> {
  try {
    await callback();
  } catch (error) {
    console.error(error);
  }
}

/** Runs a callback once the client's state is consistent again. */
const deferred = (callback: () => unknown): void => queueMicrotask(() => void guarded(callback));

export class Callbacks {
  private readonly options: Options;
  private isChangeDue = false;

  constructor(options: Options) {
    this.options = options;
  }

  get wantsUpdates(): boolean {
    return this.options.onUpdate !== undefined;
  }

  changed(): void {
    if (this.isChangeDue) return;
    this.isChangeDue = true;
    deferred(() => {
      this.isChangeDue = false;
      return this.options.onChange();
    });
  }

  ended(reason: number): void {
    deferred(() => this.options.onEnd(reason));
  }

  received(recv: Recv): void {
    deferred(() => this.options.onMessage?.(recv));
  }

  /** Not deferred, so that the app has the update before the `onChange` that shows it. */
  updated(update: Update): void {
    void guarded(() => this.options.onUpdate?.(update));
  }

  membersChanged(group: Channel): void {
    deferred(() => this.options.onMembers?.(channelOf(group)));
  }
}
