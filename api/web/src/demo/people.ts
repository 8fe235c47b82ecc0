// Who is in the open chat: members, and who of them is online.

import { GROUP } from './api';
import type { Backend } from './backend';
import type { Chat } from './chats';

/** Members about whom more is asked than their names. */
const ASKED_MAX = 200;

/** What a name stands for. */
export type Known = { isUser: boolean; isOnline: boolean; members: string[] };

export async function lookUp(backend: Backend, name: string): Promise<Known> {
  const [isUser, online, members] = await Promise.all([backend.isUser(name), backend.online([name]), backend.members(name)]);
  return { isUser, isOnline: online.has(name), members };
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
    const members = chat.type === GROUP ? await this.backend.members(chat.id) : [chat.id];
    const isStranger = chat.type !== GROUP && !(await this.backend.isUser(chat.id));
    if (this.wanted !== chat) return;
    Object.assign(this, { members: members.sort((a, b) => a.localeCompare(b)), isStranger });
    await this.refresh();
  }

  /** Asks who is online; whether that has changed. */
  async refresh(): Promise<boolean> {
    const online = await this.backend.online(this.members.slice(0, ASKED_MAX));
    const isSame = online.size === this.online.size && [...online].every((uid) => this.online.has(uid));
    this.online = online;
    return !isSame;
  }
}
