// Who is in the open chat: members, and who of them is online.

import { GROUP } from './api';
import type { Backend } from './backend';
import type { Chat } from './chats';

/** What a name stands for. */
export type Known = { isUser: boolean; isOnline: boolean; members: string[] };

export async function lookUp(backend: Backend, id: string): Promise<Known> {
  const [{ is_user: isUser, members }, online] = await Promise.all([backend.lookUp(id), backend.online([id])]);
  return { isUser, isOnline: online.has(id), members };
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
    const found = await this.backend.lookUp(chat.id);
    const members = chat.type === GROUP ? found.members : [chat.id];
    const isStranger = chat.type !== GROUP && !found.is_user;
    if (this.wanted !== chat) return;
    Object.assign(this, { members: members.sort((a, b) => a.localeCompare(b)), isStranger });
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
