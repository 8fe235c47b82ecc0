// The calls to the demo's backend (api/src/demo), which runs on the page's own port. In an app, these are routes of your
// own server: it checks the login, issues tokens and manages groups.

import { type Address, DEVICE_FLAG, GROUP, named } from './api';
import { request } from './http';

/** What a name stands for. `members` is empty unless it is a group. */
export type Lookup = { is_user: boolean; is_room: boolean; members: string[] };

export class Backend {
  constructor(readonly uid: string, readonly token: string) {}

  /** The first login claims the name. */
  static async logIn(uid: string, password: string): Promise<Backend> {
    const { token } = await request<{ token: string }>('/login', { uid, password });
    return new Backend(uid, token);
  }

  private call<T>(path: string, body: object): Promise<T> {
    return request<T>(path, body, { Authorization: `Bearer ${this.token}`, 'X-WK-Uid': encodeURIComponent(this.uid), 'X-WK-Device-Flag': `${DEVICE_FLAG}` });
  }

  /** Marks the account and a channel as in use, and returns where to connect. An address without a host is on the page's. */
  async session(channel?: Address): Promise<string> {
    const { ws_addr, wss_addr } = await this.call<{ ws_addr: string; wss_addr: string }>('/session', channel ? named(channel) : {});
    return (wss_addr || ws_addr).replace('://:', `://${location.hostname}:`);
  }

  lookUp(id: string): Promise<Lookup> {
    return this.call('/lookup', { id });
  }

  /** Those of the uids who are connected. */
  async online(uids: string[]): Promise<Set<string>> {
    return new Set(uids.length ? await this.call<string[]>('/online', { uids }) : []);
  }

  /** Creates a channel if necessary, which a send requires. For a group, it also adds `member` or the user. */
  open(channel: Address, member = ''): Promise<unknown> {
    return this.call('/open', { ...named(channel), member });
  }

  leave(id: string): Promise<unknown> {
    return this.call('/leave', named({ id, type: GROUP }));
  }

  /** Has the backend send a text in pieces, as it would with a model's answer. */
  writeStream(chat: Address, text: string): Promise<unknown> {
    return this.call('/stream', { ...named(chat), text });
  }
}
