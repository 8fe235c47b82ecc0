// JSON-RPC over a WebSocket, which is reopened until the client closes.

import type { Credentials } from './credentials';
import { DeviceId } from './device_id';
import { fieldsOf, randomId } from './encoding';
import type { Options } from './options';
import { AUTH_FAILED, isTemporaryReason, SUCCESS, SYSTEM_ERROR } from './reasons';
import { backoff, TIMEOUT_MS, withTimeout } from './timing';
import type { Recv, Status } from './types';

const PING_MS = 25_000;

/** The result of a call, with the fields that this client reads. */
export type CallResult = { reasonCode: number; timeDiff?: number; messageId?: string; messageSeq?: number };

type Packet =
  | { method: 'recv'; params: Recv }
  | { method: 'event'; params: { type: string; data: string } }
  | { method: 'disconnect'; params: { reasonCode: number } }
  | { method: undefined; id: string; result?: CallResult; error?: { code: number } };

type ConnectionListener = {
  onStatus(status: Status): void;
  onRecv(recv: Recv): void;
  onEvent(type: string, data: object): void;
  /** The WebSocket's URL is invalid, or the browser forbids it. */
  onInvalidUrl(error: unknown): void;
  /** The server has ended the session for good. */
  onEnd(reason: number): void;
};

export class Connection {
  status: Status = 'connecting';
  /** The server's clock minus ours, in ms. */
  timeDiff = 0;
  private readonly options: Options;
  private readonly credentials: Credentials;
  private readonly listener: ConnectionListener;
  private readonly deviceId: DeviceId;
  private readonly calls = new Map<string, (result: CallResult) => void>();
  private socket: WebSocket | undefined;
  private onlineSince = 0;
  private endAttempt = () => {};
  private endBackoff = () => {};

  constructor(options: Options, credentials: Credentials, listener: ConnectionListener) {
    this.options = options;
    this.credentials = credentials;
    this.listener = listener;
    this.deviceId = new DeviceId(options.deviceId);
  }

  get isOnline(): boolean {
    return this.status === 'online';
  }

  async stayConnected(): Promise<void> {
    const { ws } = this.options;
    for (let failures = 0; this.status !== 'closed'; failures += 1) {
      const token = await this.credentials.get();
      const url = typeof ws === 'function' ? await withTimeout(() => ws()).catch(() => '') : ws;
      const socket = url && token !== undefined && this.open(url);
      if (socket) await this.run(socket, token);
      if (this.isOnline) failures = 0;
      this.setStatus('offline');
      await new Promise<void>((wake) => {
        this.endBackoff = wake;
        setTimeout(wake, backoff(failures));
      });
    }
  }

  /** A dead connection can take minutes to report its close, so this does not wait for that. */
  drop(): void {
    this.endAttempt();
  }

  /** Drops the connection, or ends the wait for the next attempt. */
  reconnect(): void {
    this.endBackoff();
    this.drop();
  }

  close(): void {
    this.setStatus('closed');
    this.drop();
  }

  /** Resolves to the result, or to an error's code. A timeout ends the connection. */
  call(method: string, params: object): Promise<CallResult> {
    return new Promise((resolve) => {
      if (!this.socket) return resolve({ reasonCode: SYSTEM_ERROR });
      const id = randomId();
      const timeout = setTimeout(this.endAttempt, TIMEOUT_MS);
      this.calls.set(id, (result) => {
        clearTimeout(timeout);
        this.calls.delete(id);
        resolve(result);
      });
      this.socket.send(JSON.stringify({ id, method, params }));
    });
  }

  private notify(method: string, params: object): void {
    this.socket?.send(JSON.stringify({ method, params }));
  }

  private open(url: string): WebSocket | undefined {
    if (this.status === 'closed') return undefined;
    try {
      return new WebSocket(`${url}${url.includes('?') ? '&' : '?'}jsonrpcDialect=v2`);
    } catch (error) {
      this.listener.onInvalidUrl(error);
      return undefined;
    }
  }

  /** Resolves when the connection has ended. */
  private async run(socket: WebSocket, token: string): Promise<void> {
    const deadline = setTimeout(() => this.drop(), TIMEOUT_MS);
    const pings = setInterval(() => void this.call('ping', {}), PING_MS);
    socket.onopen = () => {
      clearTimeout(deadline);
      this.socket = socket;
      void this.logIn(token);
    };
    socket.onmessage = ({ data }) => this.receive(JSON.parse(data));
    const isClosedByServer = await new Promise<boolean>((ended) => {
      this.endAttempt = () => ended(false);
      socket.onclose = socket.onerror = () => ended(true);
    });
    clearTimeout(deadline);
    clearInterval(pings);
    socket.onopen = socket.onmessage = null;
    socket.close();
    this.socket = undefined;
    if (this.isOnline) this.deviceId.sessionEnded(Date.now() - this.onlineSince, isClosedByServer);
    this.calls.forEach((settle) => settle({ reasonCode: SYSTEM_ERROR }));
  }

  private async logIn(token: string): Promise<void> {
    const { uid, deviceFlag } = this.options;
    const login = { uid, token, deviceId: this.deviceId.current, deviceFlag, clientTimestamp: Date.now() };
    const { reasonCode: reason, timeDiff = 0 } = await this.call('connect', login);
    if (reason === SUCCESS) {
      this.credentials.accepted();
      this.timeDiff = timeDiff;
      this.onlineSince = Date.now();
      this.notify('event', { type: 'message_updates.enable', data: { enabled: true, changes: true } });
      return this.setStatus('online');
    }
    if (reason === AUTH_FAILED) this.credentials.rejected(token);
    else if (!isTemporaryReason(reason)) this.listener.onEnd(reason);
    this.drop();
  }

  private receive(packet: Packet): void {
    switch (packet.method) {
      case 'recv': {
        const { header, messageId, messageSeq } = packet.params;
        if (!header?.noPersist) this.notify('recvack', { header, messageId, messageSeq });
        return this.listener.onRecv(packet.params);
      }
      case 'event':
        // A backend can send events whose data is not JSON.
        return this.listener.onEvent(packet.params.type, fieldsOf(packet.params.data));
      case 'disconnect':
        return this.listener.onEnd(packet.params.reasonCode);
      default:
        this.calls.get(packet.id)?.(packet.error ? { reasonCode: packet.error.code } : { reasonCode: SUCCESS, ...packet.result });
    }
  }

  private setStatus(status: Status): void {
    if (this.status === 'closed') return;
    this.status = status;
    this.listener.onStatus(status);
  }
}
