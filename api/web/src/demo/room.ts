// The state of the open room. Nothing of it is kept after leaving: a room is not a conversation.

import { LIVE } from './api';
import type { Backend } from './backend';
import { explain } from './errors';
import { checkRoomText } from './limits';
import { RoomConnection, type RoomMessage } from './room_connection';
import { words } from './words';

/** Older messages are dropped, because a room may deliver them for hours. */
const MESSAGES_MAX = 200;

export class Room {
  status: 'connecting' | 'online' | 'offline' | 'left' = 'connecting';
  /** Why the viewer is out of the room, or why the last message was rejected. */
  error = '';
  /** 0 until the server reports the count. */
  viewers = 0;
  messages: RoomMessage[] = [];
  draft = '';
  private connection: RoomConnection | undefined;
  private isClosed = false;

  constructor(private readonly backend: Backend, readonly id: string, private readonly changed: () => void) {}

  async join(): Promise<void> {
    this.update({ status: 'connecting', error: '' });
    try {
      const address = await this.backend.session({ id: this.id, type: LIVE });
      // The ID may have been given to another room.
      if (!this.backend.names.has(this.id)) this.leave(words.noRoom);
      else if (!this.isClosed) this.connect(address);
    } catch (error) {
      this.leave(explain(error));
    }
  }

  type(draft: string): void {
    this.draft = draft;
    this.changed();
  }

  send(): void {
    if (this.status !== 'online' || !this.draft.trim() || checkRoomText(this.draft)) return;
    void this.connection?.send(this.draft);
    this.update({ draft: '', error: '' });
  }

  close(): void {
    this.isClosed = true;
    this.leave('');
  }

  private connect(address: string): void {
    this.connection = new RoomConnection(this.backend, address, this.id, {
      joined: () => this.update({ status: 'online' }),
      interrupted: () => this.update({ status: 'offline', viewers: 0 }),
      rejected: (reason) => this.leave(words.joinReasons[reason] ?? words.joinFailed(reason)),
      counted: (viewers) => this.update({ viewers }),
      received: (message) => this.add(message),
      sendRejected: (text, reason) => {
        const why = words.roomReasons[reason] ?? words.reasons[reason] ?? reason;
        this.update({ error: words.notSent(why), draft: this.draft ? `${text} ${this.draft}` : text });
      },
    });
  }

  private leave(error: string): void {
    this.connection?.close();
    this.connection = undefined;
    this.update({ status: 'left', error, viewers: 0 });
  }

  /** Every rejoin replays the backlog, and a SENDACK may overtake earlier messages. */
  private add(message: RoomMessage): void {
    if (this.messages.some(({ id }) => id === message.id)) return;
    const later = message.seq ? this.messages.findIndex(({ seq }) => seq > message.seq) : -1;
    const messages = this.messages.toSpliced(later < 0 ? this.messages.length : later, 0, message);
    this.update({ messages: messages.slice(-MESSAGES_MAX) });
  }

  private update(fields: Partial<Room>): void {
    Object.assign(this, fields);
    this.changed();
  }
}
