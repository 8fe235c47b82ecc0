// A user's reads and changes. Requests name no user: the transport authenticates them (client_api.ts).

import { encode, type Reply } from './http';

/** Lines of one page of history. */
const PAGE = 30;
/** Rows of one page of a feed. */
const FEED_PAGE = 200;
/** Results of one page of a search. */
const SEARCH_PAGE = 20;

export const CLEAR_UNREAD = '/conversations/clearUnread';
/** The command that reports a new read position to the user's devices. */
export const UNREAD_CLEAR = 'unreadClear';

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

/** A search result. The highlighted fields of its payload are HTML. */
export type Found = Pick<Stored, 'message_idstr' | 'message_seq' | 'from_uid' | 'timestamp' | 'payload'> & { channel_id: string; channel_type: number };

/** POSTs a request on behalf of the user. */
export type Transport = <T>(path: string, body: object) => Promise<Reply<T>>;

export const named = ({ id, type }: Address) => ({ channel_id: id, channel_type: type });

export class Api {
  /** The latest content epoch, which an edit must name. */
  epoch = '0';

  constructor(readonly uid: string, private readonly transport: Transport) {}

  private async call<T>(path: string, body: object): Promise<T> {
    const { value, epoch } = await this.transport<T>(path, body);
    this.epoch = epoch ?? this.epoch;
    return value;
  }

  private inChat<T>(path: string, chat: Address, fields: object): Promise<T> {
    return this.call(path, { ...named(chat), ...fields });
  }

  /** All chats of the user, each with its last message. The rooms that the user hosts are left out. */
  async conversations(): Promise<Conversation[]> {
    const all = await this.call<Conversation[]>('/conversation/sync', { msg_count: 1 });
    return all.filter(({ channel_type }) => channel_type !== LIVE);
  }

  /** The newest page, or the one that ends below a seq; ascending. */
  async history(chat: Address, below = 0, limit = PAGE): Promise<Stored[]> {
    if (below === 1) return [];
    return (await this.page(chat, { start_message_seq: below ? below - 1 : 0, pull_mode: 0, limit })).messages;
  }

  /** The page that starts above a seq; ascending. */
  historyAfter(chat: Address, seq: number): Promise<{ messages: Stored[]; hasMore: boolean }> {
    return this.page(chat, { start_message_seq: seq + 1, pull_mode: 1, limit: PAGE });
  }

  private async page(chat: Address, range: object): Promise<{ messages: Stored[]; hasMore: boolean }> {
    const { messages, more } = await this.inChat<{ messages: Stored[] | null; more: number }>('/channel/messagesync', chat, range);
    return { messages: messages ?? [], hasMore: more === 1 };
  }

  /** Text messages that contain every term of the query, newest first. The first page has an empty cursor. */
  search(query: string, cursor: string): Promise<{ messages: Found[]; next_cursor: string }> {
    const filter = { payload: { content: query }, payload_types: [1] };
    return this.call('/plugins/wk.plugin.search/usersearch', { ...filter, highlights: ['payload.content'], limit: SEARCH_PAGE, cursor });
  }

  /** Counts a chat as read up to a message. */
  read(chat: Address, seq: number): Promise<unknown> {
    return this.inChat(CLEAR_UNREAD, chat, { message_seq: seq });
  }

  edit(chat: Address, { id, version, epoch }: { id: string; version: string; epoch: string }, payload: object, request_id: string): Promise<unknown> {
    const expected = { expected_version: version, expected_content_epoch: epoch };
    return this.inChat('/message/update', chat, { message_id: id, payload: encode(payload), request_id, ...expected });
  }

  recall(chat: Address, id: string): Promise<unknown> {
    return this.inChat('/message/revoke', chat, { message_ids: [id] });
  }

  /** An empty emoji removes the user's reaction. */
  react(chat: Address, id: string, emoji: string): Promise<unknown> {
    return this.inChat('/reactions', chat, { message_id: id, emoji });
  }

  /** Sends a read receipt, which is independent of the unread count. */
  markRead(chat: Address, id: string): Promise<unknown> {
    return this.inChat('/message/readed', chat, { message_ids: [id] });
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
}
