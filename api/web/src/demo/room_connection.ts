// The connection of the room view: npm wukongimjssdk, binary protocol over WebSocket. It joins with SUB, and the SDK
// reconnects and rejoins on its own. The SDK is a singleton, so only one room is watched at a time.

import { Channel, type CMDContent, ConnectStatus, type Message, MessageText, type SendackPacket, WKSDK } from 'wukongimjssdk';
import { LIVE } from './api';
import type { Backend } from './backend';
import { type Content, contentOf } from './content';

/** The reason code of a join that should be retried. */
const UNAVAILABLE = 15;
const BACKOFF_MS_MIN = 500;
const BACKOFF_MS_MAX = 15_000;

const isRefusal = (reason: number): boolean => reason !== 1;

export type RoomMessage = { id: string; seq: number; from: string; time: number; content: Content };

export type RoomListener = {
  joined(): void;
  /** The connection was lost or the room is unavailable. Joining is retried. */
  interrupted(): void;
  /** The login or join was rejected, or the viewer was removed. */
  rejected(reason: number): void;
  counted(viewers: number): void;
  received(message: RoomMessage): void;
  sendRejected(text: string, reason: number): void;
};

export class RoomConnection {
  private readonly sdk = WKSDK.shared();
  private readonly channel: Channel;
  /** Texts that await a SENDACK, by client seq. */
  private readonly pending = new Map<number, string>();
  private backoffMs = BACKOFF_MS_MIN;
  private retryTimer: number | undefined;

  constructor(private readonly backend: Backend, addr: string, id: string, private readonly listener: RoomListener) {
    const { sdk } = this;
    this.channel = new Channel(id, LIVE);
    Object.assign(sdk.config, { uid: backend.uid, token: backend.token, addr });
    sdk.connectManager.addConnectStatusListener(this.onStatus);
    sdk.chatManager.addCMDListener(this.onCommand);
    sdk.chatManager.addMessageStatusListener(this.onSendack);
    // The SDK turns the query into the `param` of the SUB, which it sends after every CONNACK.
    sdk.onSubscribe(new Channel(`${id}?count=1`, LIVE), this.onSubscription);
    sdk.connect();
  }

  async send(text: string): Promise<void> {
    const { clientSeq } = await this.sdk.chatManager.send(new MessageText(text), this.channel);
    this.pending.set(clientSeq, text);
  }

  /** Disconnects, which leaves the room. */
  close(): void {
    const { connectManager, chatManager, channelManager } = this.sdk;
    clearTimeout(this.retryTimer);
    connectManager.removeConnectStatusListener(this.onStatus);
    chatManager.removeCMDListener(this.onCommand);
    chatManager.removeMessageStatusListener(this.onSendack);
    connectManager.disconnect();
    // The next connection would otherwise rejoin this room and resend to it.
    channelManager.subscriberContexts = [];
    chatManager.sendPacketQueue = [];
    chatManager.sendingQueues.clear();
    // `disconnect` cancels a scheduled reconnect but keeps its lock, which would block all later ones.
    connectManager.lockReconnect = false;
  }

  private readonly onStatus = (status: ConnectStatus, reason = 0): void => {
    if (status === ConnectStatus.ConnectFail || status === ConnectStatus.ConnectKick) this.listener.rejected(reason);
    if (status !== ConnectStatus.Disconnect) return;
    clearTimeout(this.retryTimer);
    this.listener.interrupted();
    // Another node may serve by now. If the backend is down too, the SDK retries the old address.
    this.backend.session().then((addr) => (this.sdk.config.addr = addr), () => undefined);
  };

  /** The SDK passes either a message or the reason code of a SUBACK. */
  private readonly onSubscription = (message?: Message, reason = 0): void => {
    if (message) {
      const { messageID: id, messageSeq: seq, fromUID: from, timestamp: time } = message;
      this.listener.received({ id, seq, from, time, content: contentOf(message.content.contentObj) });
    } else if (reason === UNAVAILABLE) {
      this.listener.interrupted();
      this.retryTimer = window.setTimeout(() => this.sdk.channelManager.reSubscribe(), this.backoffMs * (1 + Math.random()));
      this.backoffMs = Math.min(2 * this.backoffMs, BACKOFF_MS_MAX);
    } else if (isRefusal(reason)) {
      this.listener.rejected(reason);
    } else {
      this.backoffMs = BACKOFF_MS_MIN;
      this.listener.joined();
    }
  };

  private readonly onCommand = (message: Message): void => {
    // Any user can send a command in a person chat, so the channel in `param` proves nothing.
    if (!message.channel.isEqual(this.channel)) return;
    const { cmd, param } = message.content as CMDContent;
    if (cmd === 'roomCount') this.listener.counted(param.viewers);
    if (cmd === 'roomLeft') this.listener.rejected(param.reason);
  };

  /** The sending connection receives no copy of its message. */
  private readonly onSendack = ({ clientSeq, messageID, messageSeq: seq, reasonCode }: SendackPacket): void => {
    const text = this.pending.get(clientSeq);
    if (text === undefined) return;
    this.pending.delete(clientSeq);
    if (isRefusal(reasonCode)) return this.listener.sendRejected(text, reasonCode);
    const time = Math.floor(Date.now() / 1000);
    this.listener.received({ id: messageID.toFixed(), seq, from: this.backend.uid, time, content: { kind: 'text', text } });
  };
}
