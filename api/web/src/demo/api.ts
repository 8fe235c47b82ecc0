// A user's changes, and the reads that bypass the sync client's cache.

import { type Channel, encodePayload, type Message, randomId, type SyncClient } from '../client/sync';
import { payloadOf, storedContent } from './content';

/** The device flag of the user's token: web. */
export const DEVICE_FLAG = 1;
/** Lines of one page of history. */
const PAGE = 30;
/** Results of one page of a search. */
const SEARCH_PAGE = 20;

export const PERSON = 1;
export const GROUP = 2;
export const LIVE = 9;

/** What names a chat: the other person's uid, or a group's id. */
export type Address = { id: string; type: number };

/** A message that is being edited, with the version that the edit replaces. */
export type Edit = { id: string; seq: number; text: string; version: string; epoch: string };

/** A search result. The highlighted fields of its payload are HTML. */
export type Found = Message & Channel;

export const named = ({ id, type }: Address): Channel => ({ channel_id: id, channel_type: type });
export const addressOf = (channel: Channel): Address => ({ id: channel.channel_id, type: channel.channel_type });

export class Api {
  constructor(readonly uid: string, readonly client: SyncClient) {}

  sync(chat: Address): Promise<void> {
    return this.client.sync(named(chat));
  }

  /** Syncs afterwards, because notifications are best effort. */
  private async change(path: string, chat: Address, fields: object): Promise<void> {
    await this.client.post(path, { ...named(chat), ...fields });
    void this.sync(chat);
  }

  /** The page that ends below a seq; ascending. */
  async history(chat: Address, below: number, limit = PAGE): Promise<Message[]> {
    if (below === 1) return [];
    return (await this.page(chat, { start_message_seq: below - 1, pull_mode: 0, limit })).messages;
  }

  /** The page that starts above a seq; ascending. */
  historyAfter(chat: Address, seq: number): Promise<{ messages: Message[]; hasMore: boolean }> {
    return this.page(chat, { start_message_seq: seq + 1, pull_mode: 1, limit: PAGE });
  }

  private async page(chat: Address, range: object): Promise<{ messages: Message[]; hasMore: boolean }> {
    const read = () => this.client.post<{ messages: Message[] | null; more: number }>('/channel/messagesync', { ...named(chat), ...range, details: 1 });
    const { messages, more } = await this.client.inOrder(read);
    return { messages: messages ?? [], hasMore: more === 1 };
  }

  /** Text messages that contain every term of the query, newest first. The first page has an empty cursor. */
  search(query: string, cursor: string): Promise<{ messages: Found[]; next_cursor: string }> {
    const filter = { payload: { content: query }, payload_types: [1] };
    return this.client.post('/plugins/wk.plugin.search/usersearch', { ...filter, highlights: ['payload.content'], limit: SEARCH_PAGE, cursor });
  }

  /** Counts a chat as read up to a message. */
  read(chat: Address, seq: number): Promise<void> {
    return this.change('/conversations/clearUnread', chat, { message_seq: seq });
  }

  /** Removes a chat and its messages for this user. A new message lists it again. */
  delete(chat: Address): Promise<void> {
    return this.change('/conversations/delete', chat, {});
  }

  /** Reads a message's text together with its version. Returns nothing if it no longer has text. */
  async beginEdit(chat: Address, seq: number): Promise<Edit | undefined> {
    const [message] = await this.history(chat, seq + 1, 1);
    if (message?.message_seq !== seq) return undefined;
    const [content, { message_idstr: id, version = '0' }] = [storedContent(message), message];
    return content.kind === 'text' ? { id, seq, text: content.text, version, epoch: this.client.epoch } : undefined;
  }

  edit(chat: Address, { id, version, epoch }: Edit, text: string): Promise<void> {
    const expected = { expected_version: version, expected_content_epoch: epoch };
    return this.change('/message/update', chat, { message_id: id, payload: encodePayload(payloadOf({ kind: 'text', text })), request_id: randomId(), ...expected });
  }

  recall(chat: Address, id: string): Promise<void> {
    return this.change('/message/revoke', chat, { message_ids: [id] });
  }

  /** An empty emoji removes the user's reaction. */
  react(chat: Address, id: string, emoji: string): Promise<void> {
    return this.change('/reactions', chat, { message_id: id, emoji });
  }

  /** Sends a read receipt, which is independent of the unread count. */
  markRead(chat: Address, id: string): Promise<void> {
    return this.change('/message/readed', chat, { message_ids: [id] });
  }
}
