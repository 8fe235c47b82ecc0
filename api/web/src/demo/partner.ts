// The other user of the open person chat.

import type { Presence, SyncClient } from '../client/sync';
import type { Backend } from './backend';
import { Tasks } from './tasks';

export class Partner {
  /** The server reveals it only if the partner has written to the user. */
  presence: Presence | undefined;
  /** Whether the partner has never logged in; unknown at first. */
  isStranger: boolean | undefined;
  private readonly tasks: Tasks;

  constructor(private readonly client: SyncClient, private readonly backend: Backend, private readonly uid: string, changed: () => void) {
    this.tasks = new Tasks(changed);
  }

  refresh(): void {
    void this.tasks.run('presence', () => this.load());
  }

  private async load(): Promise<void> {
    [this.presence] = await this.client.presence([this.uid]);
    const name = this.backend.names.get(this.uid);
    if (this.presence) this.isStranger = false;
    else if (name !== undefined && this.isStranger !== false) this.isStranger = !(await this.backend.lookUp(name)).uid;
  }
}
