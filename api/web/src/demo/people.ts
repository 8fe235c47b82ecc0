// Who is in the open chat: members, and who of them is online.

import { GROUP } from './api';
import type { Backend } from './backend';
import type { Chat } from './chats';

/** What a name stands for. */
export type Known = { isUser: boolean; isOnline: boolean; members: string[] };

export async function lookUp(backend: Backend, name: string): Promise<Known> {
  const { uid, members } = await backend.lookUp(name);
  const online = await backend.online(uid ? [uid] : []);
  return { isUser: uid !== null, isOnline: online.size > 0, members };
}

export class People {
  members: string[] = [];
  online = new Set<string>();
  /** The other person has never logged in. */
  isStranger = false;
  /** Whose members are asked for. */
  private wanted: Chat | undefined;

  constructor(private readonly backend: Backend) {}

  forget(): void {
    Object.assign(this, { members: [], online: new Set(), isStranger: false, wanted: undefined });
  }

  async load(chat: Chat): Promise<void> {
    this.wanted = chat;
    await this.backend.session(chat);
    const name = this.backend.names.get(chat.id);
    if (name === undefined) return;
    const found = await this.backend.lookUp(name);
    const members = chat.type === GROUP ? found.members : [chat.id];
    const isStranger = chat.type !== GROUP && !found.uid;
    if (this.wanted !== chat) return;
    Object.assign(this, { members, isStranger });
    await this.refresh();
  }

  /** Asks who is online; whether that has changed. */
  async refresh(): Promise<boolean> {
    const online = await this.backend.online(this.members);
    const isSame = online.size === this.online.size && [...online].every((uid) => this.online.has(uid));
    this.online = online;
    return !isSame;
  }
}
