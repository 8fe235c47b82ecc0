// What the app gives the client.

import type { ClientStorage } from './storage';
import type { Channel, Recv, Saved, Update } from './types';

export type Options = {
  uid: string;
  /**
   * A token, or a function that is called at the start and after each rejection. If it throws or takes 15 s, it is called
   * again later. If it returns no token, the client stops.
   */
  token: string | (() => Promise<string | undefined>);
  deviceFlag: number;
  deviceId?: string | undefined;
  /** The WebSocket URL, or a function that is called before each attempt to connect. */
  ws: string | (() => Promise<string>);
  /** The client API's URL, or a function that forwards a request through your backend. */
  api: string | ((path: string, body: object, signal: AbortSignal) => Promise<Response>);
  /** Keeps the outbox and the chats across restarts: `browserStorage()`, or React Native's `AsyncStorage`. */
  storage?: ClientStorage | undefined;
  /** An earlier result of `save` for the same user. */
  saved?: Saved | undefined;
  /** Whether sent messages request read receipts. */
  receipts?: boolean | undefined;
  /** `status`, `error`, `chats`, `outbox` or `typing` may have changed. */
  onChange(): void;
  /** The client has stopped, with a reason code: 2 for an invalid token, 12 if kicked, 19 if banned. */
  onEnd(reason: number): void;
  /** Every pushed message, possibly twice. Commands, transient messages and those of unreadable channels arrive only here. */
  onMessage?(message: Recv): void;
  /** For apps that keep messages outside the cache, such as search results. */
  onUpdate?(update: Update): void;
  /** A group's members may have changed, even if their count has not. */
  onMembers?(group: Channel): void;
};
