// Sends what the user writes. A text leaves its draft only for the outbox, or returns to it after a failure.

import type { Outgoing, SyncClient } from '../client/sync';
import { type Address, addressOf, named } from './api';
import type { Backend } from './backend';
import type { Chat } from './chats';
import { type Content, payloadOf } from './content';
import type { Drafts } from './drafts';
import { ApiError } from './http';
import { checkStream } from './limits';
import type { Names } from './names';
import { pictureOf } from './picture';
import { words } from './words';

export class Composer {
  /** The name of the chat for which this page has written a message, by `client_msg_no`. */
  private readonly recipients = new Map<string, string>();

  constructor(
    private readonly client: SyncClient,
    private readonly backend: Backend,
    private readonly names: Names,
    private readonly drafts: Drafts,
  ) {}

  type(chat: Chat, text: string): void {
    this.drafts.set(chat, text);
    if (text) this.client.sendTyping(named(chat));
  }

  sendDraft(chat: Chat): void {
    this.send(chat, { kind: 'text', text: this.drafts.of(chat) });
    this.drafts.set(chat, '');
  }

  /** Has the backend write the draft word by word, as models answer. That request has no outbox. */
  async streamDraft(chat: Chat): Promise<void> {
    const text = this.drafts.of(chat);
    const problem = checkStream(text);
    if (problem) throw new ApiError('refused', problem);
    this.drafts.set(chat, '');
    try {
      await this.backend.writeStream(chat, text);
    } catch (error) {
      const later = this.drafts.of(chat);
      this.drafts.set(chat, later ? `${text}\n${later}` : text);
      throw error;
    }
  }

  async sendPicture(chat: Chat, file: Blob): Promise<void> {
    const picture = await pictureOf(file);
    if (!picture) throw new ApiError('refused', words.noPicture);
    this.send(chat, { kind: 'picture', ...picture });
  }

  /** Returns where the message goes. Its chat may have been evicted, and the ID may belong to someone else by now. */
  async retry(outgoing: Outgoing): Promise<Address> {
    const name = this.recipients.get(outgoing.client_msg_no);
    const address = name ? await this.backend.open(name, outgoing.channel_type) : addressOf(outgoing);
    this.client.retry(Object.assign(outgoing, named(address)));
    return address;
  }

  private send(chat: Chat, content: Content): void {
    const { client_msg_no } = this.client.send(named(chat), payloadOf(content));
    this.recipients.set(client_msg_no, this.names.of(chat.id));
  }
}
