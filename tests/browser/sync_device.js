// A device that runs the sync client in Node.js, and the backend calls that its tests share.
'use strict';
const assert = require('node:assert/strict');
const { randomUUID } = require('node:crypto');
const { holds, insist, payload } = require('./person.js');

const { JINDOU_CLIENT_API: clientApi, JINDOU_WS: ws } = process.env;
const USERS = ['ann', 'bob', 'cat'];
/** The exports of the module under test, after `prepare`. */
const sync = {};

const register = (uid, token = 'secret') => insist('/user/token', { uid, token, device_flag: 1, device_level: 0 });
const download = async (name) => (await fetch(`${clientApi}/${name}`)).text();

async function prepare() {
  Object.assign(sync, await import(`data:text/javascript,${encodeURIComponent(await download('sync.js'))}`));
  for (const uid of USERS) await register(uid);
}

/** Lets each device observe its requests and drop incoming packets. */
const devices = [];
globalThis.WebSocket = class extends WebSocket {
  constructor(url) {
    super(url);
    this.device = devices[new URL(url).searchParams.get('device')];
    // The official SDK's socket.
    if (!this.device) return;
    this.device.socket = this;
    this.addEventListener('message', (event) => this.device.drops(JSON.parse(event.data)) && event.stopImmediatePropagation());
  }

  send(text) {
    if (!this.device) return super.send(text);
    const { method, params } = JSON.parse(text);
    this.device.requests.push(method);
    if (method === 'connect') this.device.deviceIds.push(params.deviceId);
    return super.send(text);
  }
};

class Device {
  requests = [];
  /** The bodies of `/sync`, and a response that replaces the server's. */
  syncs = [];
  fakeSync;
  received = [];
  /** The device ID of each login. */
  deviceIds = [];
  drops = () => false;
  delays = new Map();

  /** `options` replace those of the client. */
  constructor(uid, options = {}) {
    const headers = { Authorization: 'Bearer secret', 'X-WK-Uid': uid, 'X-WK-Device-Flag': '1' };
    const api = async (path, body, signal) => {
      this.requests.push(path);
      if (path === '/sync') this.syncs.push(body);
      if (path === '/sync' && this.fakeSync) return Response.json(this.fakeSync);
      const delay = this.delays.get(path);
      this.delays.delete(path);
      const response = await fetch(clientApi + path, { method: 'POST', headers, body: JSON.stringify(body), signal });
      await delay?.();
      return response;
    };
    this.uid = uid;
    this.url = `${ws}/?device=${devices.push(this) - 1}`;
    this.client = new sync.SyncClient({
      uid, token: 'secret', deviceFlag: 1, ws: this.url, api,
      onChange() {}, onMessage: (recv) => this.received.push(sync.payloadOf(recv).content), onEnd: (reason) => (this.endReason = reason),
      ...options,
    });
  }

  static async synced(...options) {
    const device = new Device(...options);
    await device.sync();
    return device;
  }

  sync() {
    return holds(`${this.uid} syncs`, async () => {
      assert.equal(this.client.status, 'online');
      await this.client.sync();
      assert.deepEqual([this.client.status, this.client.error], ['online', undefined]);
    });
  }

  chat(channel) {
    return this.client.chats.get(sync.keyOf(channel));
  }

  texts(channel) {
    return this.chat(channel).messages.map((message) => (message.revoke ? 'recalled' : sync.streamTextOf(message) || sync.payloadOf(message).content));
  }

  reads(channel, texts) {
    return holds(`${this.uid} reads ${channel.channel_id}`, () => assert.deepEqual(this.texts(channel), texts));
  }

  receives(text) {
    return holds(`${this.uid} receives ${text}`, () => assert.ok(this.received.includes(text)));
  }

  /** Creates a group with this user, and resolves once its notification and its messages have had their effect. */
  async joins(id, texts = [], others = []) {
    const channel = await group(id, [], [this.uid, ...others]);
    await holds('the chat is listed', () => assert.equal(this.chat(channel).state, 'listed'));
    for (const text of texts) await send(channel, text);
    for (const text of texts) await this.receives(text);
    await this.sync();
    return channel;
  }

  /** Holds the route's next response back. Resolves, once it has arrived, to the function that releases it. */
  delay(path) {
    return new Promise((arrived) => this.delays.set(path, () => new Promise(arrived)));
  }

  /** Drops the next matching packet, and resolves to it. */
  lose(matches) {
    return new Promise((lost) => {
      this.drops = (packet) => {
        if (!matches(packet)) return false;
        this.drops = () => false;
        lost(packet);
        return true;
      };
    });
  }

  deliver(packet) {
    this.socket.onmessage({ data: JSON.stringify(packet) });
  }

  /** Everything that the listed chats show, paged back to their start. */
  async view() {
    const view = {};
    for (const chat of this.client.list()) {
      while (sync.hasOlder(chat)) await this.client.loadOlder(chat);
      const { cursor, change_counter, first_seq, ...fields } = chat;
      view[sync.keyOf(chat)] = structuredClone(fields);
    }
    return view;
  }
}

const send = (channel, text, fields) => insist('/message/send', { ...channel, from_uid: 'ann', client_msg_no: randomUUID(), payload: payload(text), ...fields });
const history = async (channel) => (await insist('/channel/messagesync', { ...channel, login_uid: channel.channel_type === 1 ? 'auditor' : '', limit: 10_000 })).messages;

async function group(channel_id, texts = [], subscribers = USERS) {
  const channel = { channel_id, channel_type: 2 };
  await insist('/channel', { ...channel, subscribers });
  for (const text of texts) await send(channel, text);
  return channel;
}

/** Runs a test with a user of its own. */
async function withUser(test, ...inputs) {
  await register(test.name);
  const user = await Device.synced(test.name);
  await test(user, ...inputs);
  user.client.close();
}

module.exports = { Device, devices, download, group, history, prepare, register, send, sync, USERS, withUser };
