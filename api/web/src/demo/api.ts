// The routes of the HTTP API that the page uses.

/** How long a call may take. */
const CALL_MS = 15_000;
/** Lines of one page of history. */
const PAGE = 30;
/** Rows of one page of a feed. */
const FEED_PAGE = 200;
/** Messages that a new room replays on joining. */
const BACKLOG = 50;

export const PERSON = 1;
export const GROUP = 2;
export const LIVE = 9;

/** What names a chat: the other person's uid, or a group's id. */
export type Address = { id: string; type: number };

/** A message as the API tells it. */
export type Stored = {
  setting: number;
  message_idstr: string;
  message_seq: number;
  client_msg_no: string;
  from_uid: string;
  timestamp: number;
  payload: string;
  stream_data?: string;
  end?: number;
  event_meta?: { completed?: boolean };
  version?: string;
  revoke?: number;
  is_deleted?: number;
};

/** A row of the extras feed: the latest state of a changed message. */
export type Extra = {
  message_seq: number;
  extra_version: number;
  revoke?: number;
  is_mutual_deleted?: number;
  content_edit?: unknown;
  edited_at?: number;
  readed_count?: number;
};

export type Reaction = { message_id: string; seq: number; uid: string; emoji: string; is_deleted: number };

export type Conversation = {
  channel_id: string;
  channel_type: number;
  last_msg_seq: number;
  readed_to_msg_seq: number;
  unread: number;
  recents: Stored[] | null;
};

/** A call that failed: `guarded` when a manager token is wanted, `away` when nobody answered. */
export class ApiError extends Error {
  constructor(readonly kind: 'guarded' | 'away' | 'refused', message: string, readonly code = '') {
    super(message);
  }
}

/** JSON in base64, as payloads travel. */
function encode(value: object): string {
  return btoa(String.fromCharCode(...new TextEncoder().encode(JSON.stringify(value))));
}

const named = ({ id, type }: Address) => ({ channel_id: id, channel_type: type });

export class Api {
  /** The latest content epoch, which an edit must name. */
  epoch = '0';

  constructor(readonly base: string, readonly uid: string) {}

  private async call<T>(path: string, body?: object): Promise<T> {
    let reply: Response, text: string;
    try {
      reply = await fetch(this.base + path, {
        method: body ? 'POST' : 'GET',
        headers: body ? { 'Content-Type': 'application/json' } : {},
        body: body ? JSON.stringify(body) : null,
        credentials: 'omit',
        signal: AbortSignal.timeout(CALL_MS),
      });
      text = await reply.text();
    } catch {
      throw new ApiError('away', this.base);
    }
    if (reply.status === 401) throw new ApiError('guarded', text);
    let value: { msg?: string; code?: string };
    try {
      value = JSON.parse(text);
    } catch {
      throw new ApiError('refused', `${path}: ${reply.status}`);
    }
    if (!reply.ok) throw new ApiError('refused', reply.headers.get('X-Cause') ?? value.msg ?? `${path}: ${reply.status}`, value.code);
    this.epoch = reply.headers.get('X-WK-Content-Epoch') ?? this.epoch;
    return value as T;
  }

  /** Registers the token that the connection will show: device flag 1 is web, level 0 lets several be logged in. */
  register(token: string): Promise<unknown> {
    return this.call('/user/token', { uid: this.uid, token, device_flag: 1, device_level: 0 });
  }

  /** Where to connect. An address without a host is on the API's. */
  async route(): Promise<string> {
    type Route = { ws_addr: string; wss_addr: string };
    const { ws_addr, wss_addr } = await this.call<Route>(`/route?uid=${encodeURIComponent(this.uid)}`);
    return (wss_addr || ws_addr).replace('://:', `://${new URL(this.base).hostname}:`);
  }

  /** All chats of the user, each with its last message. The rooms that the user hosts are left out. */
  async conversations(): Promise<Conversation[]> {
    const all = await this.call<Conversation[]>('/conversation/sync', { uid: this.uid, msg_count: 1 });
    return all.filter(({ channel_type }) => channel_type !== LIVE);
  }

  /** One chat as the user sees it. */
  async conversation(chat: Address): Promise<Conversation | undefined> {
    const body = { uid: this.uid, channels: [named(chat)], msg_count: 1 };
    return (await this.call<Conversation[]>('/conversation/syncByChannels', body))[0];
  }

  /** The newest page, or the one that ends below a seq; ascending. */
  async history(chat: Address, below = 0, limit = PAGE): Promise<Stored[]> {
    if (below === 1) return [];
    const { messages } = await this.call<{ messages: Stored[] | null }>('/channel/messagesync', {
      login_uid: this.uid,
      ...named(chat),
      start_message_seq: below ? below - 1 : 0,
      end_message_seq: 0,
      pull_mode: 0,
      limit,
    });
    return messages ?? [];
  }

  /** Counts a chat as read up to a message. */
  read(chat: Address, seq: number): Promise<unknown> {
    return this.call('/conversations/clearUnread', { uid: this.uid, ...named(chat), message_seq: seq });
  }

  private inChat<T>(path: string, chat: Address, fields: object): Promise<T> {
    return this.call(path, { login_uid: this.uid, ...named(chat), ...fields });
  }

  edit(chat: Address, { id, version, epoch }: { id: string; version: string; epoch: string }, payload: object, request_id: string): Promise<unknown> {
    const expected = { expected_version: version, expected_content_epoch: epoch };
    return this.inChat('/message/update', chat, { message_id: id, payload: encode(payload), request_id, ...expected, notify: 1 });
  }

  recall(chat: Address, id: string): Promise<unknown> {
    return this.inChat('/message/revoke', chat, { message_ids: [id], notify: 1 });
  }

  /** An empty emoji removes the user's reaction. */
  react(chat: Address, id: string, emoji: string): Promise<unknown> {
    return this.inChat('/reactions', chat, { message_id: id, emoji, notify: 1 });
  }

  /** Sends a read receipt, which is independent of the unread count. */
  markRead(chat: Address, id: string): Promise<unknown> {
    return this.inChat('/message/readed', chat, { message_ids: [id], notify: 1 });
  }

  async readCount(chat: Address, id: string): Promise<number> {
    return (await this.inChat<{ readed_count: number }>('/message/receipt', chat, { message_id: id })).readed_count;
  }

  extras(chat: Address, after: number): Promise<Extra[]> {
    return this.inChat('/message/extra/sync', chat, { extra_version: after, limit: FEED_PAGE });
  }

  reactions(chat: Address, after: number): Promise<Reaction[]> {
    return this.inChat('/reaction/sync', chat, { seq: after, limit: FEED_PAGE });
  }

  /** Sends a command to those of the users who are online. Nothing of it is stored. */
  command(subscribers: string[], cmd: string, param: object): Promise<unknown> {
    const payload = encode({ type: 99, cmd, param });
    return this.call('/message/send', { header: { sync_once: 1, no_persist: 1 }, from_uid: this.uid, subscribers, payload });
  }

  /** Begins a message whose text follows in events. */
  beginStream(chat: Address, client_msg_no: string): Promise<unknown> {
    const payload = encode({ type: 1, content: '' });
    return this.call('/message/send', { header: { red_dot: 1 }, from_uid: this.uid, ...named(chat), client_msg_no, is_stream: 1, payload });
  }

  streamEvent(chat: Address, client_msg_no: string, event_id: number, event_type: string, payload: object): Promise<unknown> {
    const event = { event_id: String(event_id), event_type, payload };
    return this.call('/message/event', { from_uid: this.uid, ...named(chat), client_msg_no, ...event });
  }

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

  /** A group's members; none if nobody has made it. */
  members(id: string): Promise<string[]> {
    return this.call(`/cluster/channels/${encodeURIComponent(id)}/${GROUP}/subscribers`);
  }

  /** Adds members; makes the group if there is none. */
  addMembers(id: string, subscribers: string[]): Promise<unknown> {
    return this.call('/channel/subscriber_add', { channel_id: id, channel_type: GROUP, subscribers });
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

  leave(id: string): Promise<unknown> {
    return this.call('/channel/subscriber_remove', { channel_id: id, channel_type: GROUP, subscribers: [this.uid] });
  }
}
