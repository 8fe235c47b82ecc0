// The connection: npm easyjssdk, JSON-RPC over WebSocket. The SDK gives up after a few tries and keeps nothing that
// was not answered; here is what a chat needs beyond it.

import { type EventNotification, type RecvMessage, WKIM, WKIMDeviceFlag, WKIMEvent } from 'easyjssdk';
import type { Address } from './api';

/** Reason codes of the server. */
const SUCCESS = 1;
const KICKED = 12;
const BUSY = 15;
/** Waits between tries to connect, in milliseconds. */
const WAIT_MIN = 500;
const WAIT_MAX = 8000;

export type Status = 'connecting' | 'online' | 'offline';

export type Listener = {
  status(status: Status): void;
  /** The server ended the session, and no new one is begun. */
  ended(why: 'kicked' | 'refused', reason: number): void;
  got(message: RecvMessage): void;
  event(event: EventNotification): void;
  /** The answer to a message: its place, or why it was refused. */
  answered(clientNo: string, seq: number, id: string, reason: number): void;
};

type Outgoing = { clientNo: string; chat: Address; payload: object };

export class Connection {
  /** Other tabs have an id of their own, so that they do not end each other's session. */
  private readonly deviceId = newNumber();
  /** What has no answer yet, in order. */
  private readonly unanswered = new Map<string, Outgoing>();
  private sdk: WKIM | undefined;
  private wait = WAIT_MIN;
  private timer: ReturnType<typeof setTimeout> | undefined;

  /** `route`: asks where to connect, before each try, because another node may serve by then. */
  constructor(
    private readonly uid: string,
    private readonly token: string,
    private address: string,
    private readonly route: () => Promise<string>,
    private readonly listener: Listener,
  ) {
    // The old connection says nothing for long after a network has changed.
    addEventListener('online', () => this.restart());
    addEventListener('offline', () => this.lost(this.sdk));
    this.open();
  }

  /** Sends now, or when there is a connection again. */
  send(chat: Address, payload: object, clientNo: string): void {
    const outgoing = { clientNo, chat, payload };
    this.unanswered.set(clientNo, outgoing);
    void this.transmit(outgoing);
  }

  private open(): void {
    clearTimeout(this.timer);
    const auth = { uid: this.uid, token: this.token, deviceId: this.deviceId, deviceFlag: WKIMDeviceFlag.Web };
    const sdk = WKIM.init(this.address, auth, { singleton: false });
    this.sdk = sdk;
    sdk.on(WKIMEvent.Message, (message: RecvMessage) => this.listener.got(message));
    sdk.on(WKIMEvent.CustomEvent, (event: EventNotification) => this.listener.event(event));
    sdk.on(WKIMEvent.Disconnect, ({ reasonCode }: { reasonCode?: number }) => {
      if (reasonCode === KICKED && this.release(sdk)) this.listener.ended('kicked', reasonCode);
      else this.lost(sdk);
    });
    sdk.on(WKIMEvent.Reconnecting, () => this.lost(sdk));
    sdk.connect().then(
      () => this.opened(),
      // An error of the server has a code, one of the network has none.
      ({ code }: { code?: number }) => {
        if (code && code !== BUSY && this.release(sdk)) this.listener.ended('refused', code);
        else this.lost(sdk);
      },
    );
  }

  private opened(): void {
    this.wait = WAIT_MIN;
    this.listener.status('online');
    // Some may have arrived before the connection broke: the server knows them by their numbers.
    for (const outgoing of this.unanswered.values()) void this.transmit(outgoing);
  }

  /** Lets go of a connection; false if it was another one already. */
  private release(sdk: WKIM | undefined): boolean {
    if (!sdk || this.sdk !== sdk) return false;
    this.sdk = undefined;
    sdk.destroy();
    return true;
  }

  private lost(sdk: WKIM | undefined): void {
    if (!this.release(sdk)) return;
    this.listener.status('offline');
    // Not all at the same moment, when a node has ended.
    this.timer = setTimeout(() => this.restart(), this.wait * (0.75 + Math.random() / 2));
    this.wait = Math.min(2 * this.wait, WAIT_MAX);
  }

  private restart(): void {
    clearTimeout(this.timer);
    this.release(this.sdk);
    const begin = () => this.sdk ?? this.open();
    this.route().then((address) => (this.address = address)).then(begin, begin);
  }

  private async transmit(outgoing: Outgoing): Promise<void> {
    const { clientNo, chat, payload } = outgoing;
    const sdk = this.sdk;
    if (!sdk?.isConnected) return;
    let answer: { seq: number; id: string; reason: number } | undefined;
    try {
      const { messageId, messageSeq, reasonCode } = await sdk.send(chat.id, chat.type, payload, { clientMsgNo: clientNo, setting: { receipt: true } });
      if (reasonCode !== BUSY) answer = { seq: messageSeq, id: messageId, reason: reasonCode };
    } catch (error) {
      // The SDK's own errors say that no answer came; the server's are objects.
      // In the v3 dialect, they include rejections.
      const { code = 0 } = error as { code?: number };
      if (!(error instanceof Error) && code !== BUSY) answer = { seq: 0, id: '', reason: code };
    }
    if (answer) {
      this.unanswered.delete(clientNo);
      this.listener.answered(clientNo, answer.seq, answer.id, answer.reason);
    } else if (this.sdk === sdk) {
      setTimeout(() => this.sdk === sdk && void this.transmit(outgoing), WAIT_MIN);
    }
  }
}

export const isRefusal = (reason: number): boolean => reason !== SUCCESS;

/** A number that nobody else draws. Pages without TLS have no `crypto.randomUUID`. */
export function newNumber(): string {
  return [...crypto.getRandomValues(new Uint8Array(16))].map((byte) => byte.toString(16).padStart(2, '0')).join('');
}
