// The queued messages. With a storage, they survive a restart, and all tabs share them.

import { channelOf } from './channels';
import { randomId } from './encoding';
import { INVALID_PAYLOAD, SUCCESS } from './reasons';
import { type ClientStorage, OUTBOX_PREFIX, Records } from './storage';
import type { Channel, Outgoing } from './types';

/** `position` orders the messages of all tabs. */
type OutboxRecord = { item: Outgoing; position: number };

/** What the app cannot change. `payload` is the copy that is sent. `isOwn`: this client has queued the message. */
type OutboxEntry = { payload: object; position: number; isStored: boolean; isOwn: boolean };

/** A copy as the recipients will read it, or nothing if it cannot be encoded. */
function copyOf(payload: object): object | undefined {
  try {
    return JSON.parse(JSON.stringify(payload)) ?? undefined;
  } catch {
    return undefined;
  }
}

export class Outbox {
  /** The app may remove items, or replace the array. */
  items: Outgoing[] = [];
  private readonly records: Records<OutboxRecord> | undefined;
  private readonly changed: () => void;
  private readonly entries = new WeakMap<Outgoing, OutboxEntry>();
  private lastPosition = 0;

  constructor(storage: ClientStorage | undefined, uid: string, changed: () => void) {
    this.records = storage && new Records(storage, OUTBOX_PREFIX, uid);
    this.changed = changed;
  }

  add(channel: Channel, payload: object): Outgoing {
    const copy = copyOf(payload);
    const item: Outgoing = { ...channelOf(channel), client_msg_no: randomId(), payload: copy ?? {}, timestamp: Math.floor(Date.now() / 1000), state: 'sending' };
    if (copy === undefined) Object.assign(item, { state: 'failed', reason: INVALID_PAYLOAD });
    this.restore(item);
    return item;
  }

  restore(item: Outgoing): void {
    this.items.push(item);
    this.store(item);
  }

  /** Also for a copy or a proxy of an item, as UI frameworks make them. */
  find({ client_msg_no }: Outgoing): Outgoing | undefined {
    return this.items.find((item) => item.client_msg_no === client_msg_no);
  }

  payloadToSend(item: Outgoing): object {
    return this.entryOf(item).payload;
  }

  /** Queues a failed message again, with the payload that it has now. */
  requeue(item: Outgoing): void {
    const payload = copyOf(item.payload);
    if (item.state !== 'failed' || item.reason === INVALID_PAYLOAD || payload === undefined) return;
    this.entryOf(item).payload = payload;
    item.state = 'sending';
    delete item.reason;
    this.store(item);
  }

  /** Records the server's final response. */
  settle(item: Outgoing, reason: number): void {
    item.state = reason === SUCCESS ? 'sent' : 'failed';
    item.reason = reason;
    if (this.items.includes(item)) this.store(item);
  }

  remove(matches: (item: Outgoing) => boolean): void {
    const removed = this.items.filter(matches);
    if (!removed.length) return;
    this.items = this.items.filter((item) => !matches(item));
    for (const item of removed) if (item.state !== 'sent') this.records?.remove(item.client_msg_no);
    this.changed();
  }

  /** Merges what earlier clients and other tabs have stored. */
  async load(): Promise<void> {
    await this.records?.read((records) => {
      const valid = records.filter((record) => typeof record.item?.client_msg_no === 'string');
      const stored = new Set(valid.map(({ item }) => item.client_msg_no));
      this.items = this.items.filter((item) => stored.has(item.client_msg_no) || this.outlivesRecord(item));
      for (const record of valid) this.merge(record);
      this.items.sort((a, b) => this.entryOf(a).position - this.entryOf(b).position);
      this.changed();
    });
  }

  subscribe(listener: () => void): (() => void) | undefined {
    return this.records?.subscribe(listener);
  }

  async erase(): Promise<void> {
    this.items = [];
    await this.records?.erase();
  }

  /** Another tab removes a record when it has sent or discarded the message. But the app may also have cleared a full storage. */
  private outlivesRecord(item: Outgoing): boolean {
    const { isStored, isOwn } = this.entryOf(item);
    return !isStored || item.state === 'sent' || (isOwn && item.state === 'sending');
  }

  private merge({ item: stored, position }: OutboxRecord): void {
    const known = this.find(stored);
    if (known && (known.state === 'sent' || known.state === stored.state || known.unsaved)) return;
    if (known) delete known.reason;
    else this.items.push(stored);
    const item = Object.assign(known ?? stored, stored);
    this.entries.set(item, { payload: copyOf(item.payload) ?? {}, position, isStored: true, isOwn: false });
    this.lastPosition = Math.max(this.lastPosition, position);
  }

  private entryOf(item: Outgoing): OutboxEntry {
    let entry = this.entries.get(item);
    if (!entry) {
      this.lastPosition = Math.max(this.lastPosition + 1, Date.now());
      entry = { payload: copyOf(item.payload) ?? {}, position: this.lastPosition, isStored: false, isOwn: true };
      this.entries.set(item, entry);
    }
    return entry;
  }

  /** Writes an item's state to the storage, which keeps only what the server does not have. */
  private store(item: Outgoing): void {
    const entry = this.entryOf(item);
    delete item.unsaved;
    this.changed();
    if (item.state === 'sent') return this.records?.remove(item.client_msg_no);
    void this.records?.set(item.client_msg_no, { item: { ...item, payload: entry.payload }, position: entry.position }).then((isStored) => {
      entry.isStored = isStored;
      if (isStored || item.state === 'sent') delete item.unsaved;
      else item.unsaved = true;
      this.changed();
    });
  }
}
