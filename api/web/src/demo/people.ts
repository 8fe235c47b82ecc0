// Who is in the open chat: members, and who of them is online.

import { type Api, GROUP } from './api';
import type { Chat } from './chats';

/** Members about whom more is asked than their names. */
const ASKED_MAX = 200;

/** What a name stands for. */
export type Known = { isUser: boolean; isOnline: boolean; members: string[] };

export async function lookUp(api: Api, name: string): Promise<Known> {
  const [isUser, online, members] = await Promise.all([api.isUser(name), api.online([name]), api.members(name)]);
  return { isUser, isOnline: online.has(name), members };
}

export class People {
  members: string[] = [];
  online = new Set<string>();
  /** The other person has never logged in. */
  isStranger = false;
  /** Whose members are asked for. */
  private wanted: Chat | undefined;

  constructor(private readonly api: Api) {}

  forget(): void {
    Object.assign(this, { members: [], online: new Set(), isStranger: false, wanted: undefined });
  }

  async load(chat: Chat): Promise<void> {
    this.wanted = chat;
    const members = chat.type === GROUP ? await this.api.members(chat.id) : [chat.id];
    const isStranger = chat.type !== GROUP && !(await this.api.isUser(chat.id));
    if (this.wanted !== chat) return;
    Object.assign(this, { members: members.sort((a, b) => a.localeCompare(b)), isStranger });
    await this.refresh();
  }

  /** Asks who is online; whether that has changed. */
  async refresh(): Promise<boolean> {
    const online = await this.api.online(this.members.slice(0, ASKED_MAX));
    const isSame = online.size === this.online.size && [...online].every((uid) => this.online.has(uid));
    this.online = online;
    return !isSame;
  }
}
