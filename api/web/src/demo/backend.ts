// The calls to the demo's backend (api/src/demo), which runs on the page's own port. In an app, these are routes of your
// own server: it checks the login, issues tokens and manages groups.

import { type Address, DEVICE_FLAG, GROUP, named } from './api';
import { request } from './http';

/** What a name stands for: the user who has claimed it, and the group and the room that have it. */
export type Lookup = { uid: string | null; group_id: string | null; room_id: string | null };
type SessionBody = { ws_addr: string; wss_addr: string; names: Record<string, string> };

export class Backend {
  /** The names of the user's chats and of their users by ID, as of the last `session` call. */
  names = new Map<string, string>();

  constructor(readonly uid: string, readonly token: string) {}

  /** The first login claims the name. */
  static async logIn(name: string, password: string): Promise<Backend> {
    const { uid, token } = await request<{ uid: string; token: string }>('/login', { name, password });
    return new Backend(uid, token);
  }

  private call<T>(path: string, body: object): Promise<T> {
    return request<T>(path, body, { Authorization: `Bearer ${this.token}`, 'X-WK-Uid': encodeURIComponent(this.uid), 'X-WK-Device-Flag': `${DEVICE_FLAG}` });
  }

  /** Marks the account and a channel as in use, and returns where to connect. An address without a host is on the page's. */
  async session(channel?: Address): Promise<string> {
    const { ws_addr, wss_addr, names } = await this.call<SessionBody>('/session', channel ? named(channel) : {});
    this.names = new Map(Object.entries(names));
    return (wss_addr || ws_addr).replace('://:', `://${location.hostname}:`);
  }

  lookUp(name: string): Promise<Lookup> {
    return this.call('/lookup', { name });
  }

  /** Creates a channel if necessary, which a send requires. For a group, it also adds the user and `member`. */
  async open(name: string, type: number, member = ''): Promise<Address> {
    const { channel_id: id } = await this.call<{ channel_id: string }>('/open', { name, channel_type: type, member });
    return { id, type };
  }

  leave(id: string): Promise<unknown> {
    return this.call('/leave', named({ id, type: GROUP }));
  }

  /** Has the backend send a text in pieces, as it would with a model's answer. */
  writeStream(chat: Address, text: string): Promise<unknown> {
    return this.call('/stream', { ...named(chat), text });
  }
}
