// THE APP'S BACKEND. DO NOT COPY THIS FILE INTO A CLIENT.
//
// This is the only module that calls the API port, which trusts its caller with every user and channel. It runs in the
// browser only because the demo has no server. In an app, each method is a route of your own server, which takes the
// uid from its login session and decides whether that user may make the call.

import { encodePayload, randomId } from '../client/sync';
import { type Address, CLEAR_UNREAD, DEVICE_FLAG, GROUP, named, UNREAD_CLEAR } from './api';
import { ApiError, request } from './http';

/** Messages that a new room replays on joining. */
const BACKLOG = 50;
/** The delay between two deltas of a stream. */
const DELTA_MS = 60;
/** The bit of `setting` that requests read receipts. */
const RECEIPT = 0x80;

export class Backend {
  constructor(private readonly base: string, readonly uid: string) {}

  private call<T>(path: string, body?: object): Promise<T> {
    return request<T>(this.base, path, body);
  }

  /**
   * Registers the user's token. Level 0 allows several sessions at once.
   * The demo uses the password as the token. A real backend checks the login, and returns a random token.
   */
  issueToken(token: string): Promise<unknown> {
    return this.call('/user/token', { uid: this.uid, token, device_flag: DEVICE_FLAG, device_level: 0 });
  }

  /** Where to connect. An address without a host is on the API's. */
  async route(): Promise<string> {
    type Route = { ws_addr: string; wss_addr: string };
    const { ws_addr, wss_addr } = await this.call<Route>(`/route?uid=${encodeURIComponent(this.uid)}`);
    return (wss_addr || ws_addr).replace('://:', `://${new URL(this.base).hostname}:`);
  }

  /** Replaces the client API while that is off. A real backend must also check membership, authorship and time limits. */
  readonly forward = async (path: string, body: object, signal: AbortSignal): Promise<Response> => {
    const { uid } = this;
    const reply = await fetch(this.base + path, { method: 'POST', body: JSON.stringify({ ...body, uid, login_uid: uid, notify: 1 }), signal });
    if (reply.ok && path === CLEAR_UNREAD) {
      const payload = encodePayload({ type: 99, cmd: UNREAD_CLEAR, param: body });
      await this.call('/message/send', { header: { sync_once: 1, no_persist: 1 }, from_uid: uid, subscribers: [uid], payload });
    }
    return reply;
  };

  /** Whether somebody has ever logged in under this name. */
  async isUser(uid: string): Promise<boolean> {
    const { data } = await this.call<{ data: { uid: string }[] | null }>(`/cluster/users?uid=${encodeURIComponent(uid)}`);
    return (data ?? []).some((user) => user.uid === uid);
  }

  /** Those of the uids who are connected. */
  async online(uids: string[]): Promise<Set<string>> {
    if (!uids.length) return new Set();
    const connections = await this.call<{ uid: string }[]>('/user/onlinestatus', uids);
    return new Set(connections.map(({ uid }) => uid));
  }

  /** A group's members; none if it does not exist. */
  members(id: string): Promise<string[]> {
    return this.call(`/cluster/channels/${encodeURIComponent(id)}/${GROUP}/subscribers`);
  }

  /** Adds members, creating the group if necessary. */
  addMembers(id: string, subscribers: string[]): Promise<unknown> {
    return this.call('/channel/subscriber_add', { channel_id: id, channel_type: GROUP, subscribers });
  }

  leave(id: string): Promise<unknown> {
    return this.call('/channel/subscriber_remove', { channel_id: id, channel_type: GROUP, subscribers: [this.uid] });
  }

  async isRoom(id: string): Promise<boolean> {
    try {
      await this.call(`/room?channel_id=${encodeURIComponent(id)}`);
      return true;
    } catch (error) {
      if (error instanceof ApiError && error.code === 'room_not_found') return false;
      throw error;
    }
  }

  /** An existing room keeps its settings. */
  async ensureRoom(id: string): Promise<void> {
    if (!(await this.isRoom(id))) await this.call('/room', { channel_id: id, backlog: BACKLOG });
  }

  /** Sends a text word by word, as a backend does with a model's answer. */
  async writeStream(chat: Address, text: string): Promise<void> {
    const message = { from_uid: this.uid, ...named(chat), client_msg_no: randomId() };
    await this.call('/message/send', { ...message, header: { red_dot: 1 }, is_stream: 1, setting: RECEIPT, payload: encodePayload({ type: 1, content: '' }) });
    let eventId = 0;
    const append = (event_type: string, payload: object) =>
      this.call('/message/event', { ...message, event_id: String(eventId++), event_type, payload });
    for (const delta of text.match(/\s*\S{1,6}/gu) ?? []) {
      await append('stream.delta', { kind: 'text', delta });
      await new Promise((wake) => setTimeout(wake, DELTA_MS));
    }
    await append('stream.close', {});
    await append('stream.finish', {});
  }
}
