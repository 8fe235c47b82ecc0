// The sync client, as a node serves it, against a cluster; see README.md here.
'use strict';
const assert = require('node:assert/strict');
const { randomUUID } = require('node:crypto');
const { ask, holds, insist, payload, say } = require('./person.js');

const { JINDOU_CLIENT_API: clientApi, JINDOU_WS: ws, JINDOU_SEED: seed = '1' } = process.env;
const USERS = ['ann', 'bob', 'cat'];
/** The module under test. */
let sync;

let state = Number(seed);
const random = (limit) => (state = (state * 48271) % 2147483647) % limit;
const pick = (list) => list[random(list.length)];
const numbered = (length) => Array.from({ length }, (_, n) => `message ${n}`);

/** Lets each device observe its requests and drop incoming packets. */
const devices = [];
globalThis.WebSocket = class extends WebSocket {
  constructor(url) {
    super(url);
    this.device = devices[new URL(url).searchParams.get('device')];
    this.device.socket = this;
    this.addEventListener('message', (event) => this.device.drops(JSON.parse(event.data)) && event.stopImmediatePropagation());
  }

  send(text) {
    this.device.requests.push(JSON.parse(text).method);
    super.send(text);
  }
};

class Device {
  requests = [];
  drops = () => false;
  delays = new Map();

  constructor(uid, saved) {
    const headers = { Authorization: 'Bearer secret', 'X-WK-Uid': uid, 'X-WK-Device-Flag': '1' };
    const api = async (path, body, signal) => {
      this.requests.push(path);
      const delay = this.delays.get(path);
      this.delays.delete(path);
      const response = await fetch(clientApi + path, { method: 'POST', headers, body: JSON.stringify(body), signal });
      await delay?.();
      return response;
    };
    this.uid = uid;
    this.client = new sync.SyncClient({
      uid, token: 'secret', deviceFlag: 1, ws: `${ws}/?device=${devices.push(this) - 1}`, api, saved,
      onChange() {}, onEnd: (reason) => (this.endReason = reason),
    });
  }

  static async synced(uid, saved) {
    const device = new Device(uid, saved);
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
      const { cursor, first_seq, ...fields } = chat;
      view[sync.keyOf(chat)] = structuredClone(fields);
    }
    return view;
  }
}

const send = (channel, text, fields) => insist('/message/send', { ...channel, from_uid: 'ann', client_msg_no: randomUUID(), payload: payload(text), ...fields });
const history = async (channel) => (await insist('/channel/messagesync', { ...channel, login_uid: 'auditor', limit: 10_000 })).messages;

async function group(channel_id, texts = []) {
  const channel = { channel_id, channel_type: 2 };
  await insist('/channel', { ...channel, subscribers: USERS });
  for (const text of texts) await send(channel, text);
  return channel;
}

async function recall(channel, index) {
  await insist('/message/revoke', { ...channel, login_uid: 'ann', message_ids: [(await history(channel))[index].message_idstr] });
}

async function paging() {
  const channel = await group('paging', numbered(60));
  const bob = await Device.synced('bob');
  const page = bob.delay('/channel/messagesync');
  void bob.client.loadOlder(bob.chat(channel));
  const release = await page;
  await recall(channel, 5);
  // This sync must wait for the page, so only a timeout can end the race.
  await Promise.race([bob.client.sync(), new Promise((wake) => setTimeout(wake, 1000))]);
  release();
  await bob.reads(channel, numbered(60).with(5, 'recalled'));
  assert.ok(!sync.hasOlder(bob.chat(channel)));

  await bob.client.evict(bob.chat(channel), 0);
  await recall(channel, 6);
  await bob.sync();
  assert.deepEqual(bob.texts(channel), []);
  await bob.view();
  assert.deepEqual(bob.texts(channel), numbered(60).fill('recalled', 5, 7));
  say('held: paging ends, and misses no concurrent change');
  return bob;
}

async function pushes(bob) {
  const channel = await group('pushes', ['one']);
  await holds('the chat is listed', () => assert.equal(bob.chat(channel).state, 'listed'));
  const lost = bob.lose(({ method }) => method === 'recv');
  for (const text of ['two', 'three']) await send(channel, text);
  await bob.reads(channel, ['one', 'two', 'three']);
  await recall(channel, 1);
  await bob.reads(channel, ['one', 'recalled', 'three']);
  bob.deliver(await lost);
  assert.deepEqual(bob.texts(channel), ['one', 'recalled', 'three']);

  await bob.sync();
  const response = bob.delay('/sync');
  await recall(channel, 0);
  const release = await response;
  await send(channel, 'four');
  await bob.reads(channel, ['one', 'recalled', 'three', 'four']);
  release();
  await bob.reads(channel, ['recalled', 'recalled', 'three', 'four']);
  assert.equal(bob.chat(channel).unread, 4);
  say('held: lost and late RECVs, and one that overtakes a sync');
}

async function streams(bob) {
  const [channel, stream] = [{ channel_id: 'ann', channel_type: 1 }, { channel_id: 'bob', channel_type: 1, from_uid: 'ann', client_msg_no: 'answer' }];
  const event = (event_type, fields) => insist('/message/event', { ...stream, event_id: randomUUID(), event_type, payload: { kind: 'text', ...fields } });
  const append = (delta) => event('stream.delta', { delta });
  await send(stream, '', { ...stream, is_stream: 1 });
  await holds('the chat is listed', () => assert.equal(bob.chat(channel).state, 'listed'));
  await bob.sync();
  bob.requests = [];
  for (const delta of ['北京', '🦀']) await append(delta);
  await bob.reads(channel, ['北京🦀']);
  assert.ok(!bob.requests.includes('/sync'), 'consecutive deltas need no sync');

  const [lost, response] = [bob.lose(({ method }) => method === 'event'), bob.delay('/sync')];
  for (const delta of ['a', 'b']) await append(delta);
  const release = await response;
  await append('c');
  assert.deepEqual(bob.texts(channel), ['北京🦀']);
  release();
  await bob.reads(channel, ['北京🦀abc']);
  // The snapshot ends at the offset of the lost delta.
  await event('stream.snapshot', { text: '0123456789' });
  await bob.reads(channel, ['0123456789']);
  bob.deliver(await lost);
  await append('!');
  await bob.reads(channel, ['0123456789!']);
  say('held: stream deltas merge by offset');
}

async function outbox() {
  const [channel, first] = [await group('outbox'), await Device.synced('ann')];
  const lost = first.lose(({ result }) => result?.messageSeq);
  for (const content of ['one', 'two']) first.client.send(channel, { content });
  const saved = JSON.stringify(first.client.save());
  await lost;
  first.client.close();
  // A sync no longer returns the unacknowledged message.
  for (const text of numbered(30)) await send(channel, text);
  const ann = await Device.synced('ann', JSON.parse(saved));
  await holds('the outbox is empty', () => assert.deepEqual(ann.client.outbox, []));
  assert.deepEqual((await history(channel)).map((message) => sync.payloadOf(message).content), ['one', ...numbered(30), 'two']);
  assert.equal(ann.requests.filter((method) => method === 'send').length, 1);
  say('held: a restored outbox does not depend on the deduplication window');

  const later = { channel_id: 'later', channel_type: 2 };
  const denied = ann.client.send(later, { content: 'early' });
  ann.client.send(channel, { content: 'x'.repeat(1 << 20) });
  ann.client.send({ channel_id: 'a@b', channel_type: 1 }, {});
  ann.client.send(channel, { content: 'three' });
  await holds('the rejections', () => assert.deepEqual(ann.client.outbox.map((item) => `${item.state} ${item.reason}`), ['failed 3', 'failed 11', 'failed 16']));
  await group('later');
  ann.client.retry(denied);
  await ann.reads(later, ['early']);
  await ann.sync();
  ann.client.close();
  say('held: a rejected message blocks nothing, and can be retried');
}

/** A random action of a device. */
function act(device, channel) {
  const [{ client }, chat] = [device, device.chat(channel)];
  if (!chat?.messages.length) return undefined;
  const { message_idstr: message_id, message_seq, version = '0' } = pick(chat.messages);
  const post = (path, fields) => client.post(path, { ...channel, ...fields });
  const edit = { message_id, payload: payload('edited'), request_id: randomUUID(), expected_version: version, expected_content_epoch: client.epoch };
  return pick([
    () => post('/message/update', edit),
    () => post('/message/revoke', { message_ids: [message_id] }),
    () => post('/message/delete', { message_ids: [message_id] }),
    () => post('/reactions', { message_id, emoji: pick(['👍', '🎉', '']) }),
    () => post('/message/offset', { message_seq: Math.ceil(message_seq / 4) }),
    () => post('/conversations/clearUnread', { message_seq }),
    () => post('/conversations/delete'),
    () => client.evict(chat, 3),
    () => client.loadOlder(chat),
    async () => client.reconnect(),
  ])().catch((error) => assert.ok(error.isTemporary || [403, 404, 409].includes(error.status), error));
}

async function failovers() {
  const channels = await Promise.all(['a', 'b', 'c', 'd:|', 'e', 'f'].map((id) => group(id, ['start'])));
  const users = await Promise.all(USERS.map((uid) => Device.synced(uid)));
  const sent = [];
  // Some connections break between a commit and its acknowledgement.
  for (const user of users) user.drops = ({ result }) => result?.messageSeq % 16 === 0 && (user.client.reconnect(), true);
  for (const fault of ['kill', 'start', 'kill', 'start']) {
    const pending = [];
    for (let step = 0; step < 60; step += 1) {
      const [user, channel] = [pick(users), pick(channels)];
      sent.push({ user, channel, item: user.client.send(channel, { content: `message ${sent.length}` }) });
      pending.push(act(pick(users), pick(channels)));
      if (step === 30) pending.push(ask(fault));
      // Paces the load, so that the fault falls inside it.
      await new Promise((wake) => setTimeout(wake, random(80)));
    }
    await Promise.all(pending);
    for (const { client } of users) await holds('the outbox is empty', () => assert.deepEqual(client.outbox, []));
  }
  for (const channel of channels) {
    const stored = (await history(channel)).slice(1);
    for (const user of users) {
      const expected = sent.filter((one) => one.user === user && one.channel === channel).map(({ item }) => item.client_msg_no);
      assert.deepEqual(stored.filter(({ from_uid }) => from_uid === user.uid).map(({ client_msg_no }) => client_msg_no), expected);
    }
  }
  say('held: every message is stored once and in order');

  for (const user of users) {
    await user.sync();
    assert.deepEqual(await user.view(), await (await Device.synced(user.uid)).view());
  }
  say('held: every cache equals that of a new device');
}

async function endings() {
  const [cat, stranger] = [await Device.synced('cat'), new Device('stranger')];
  for (const device of devices) if (device !== cat && device !== stranger) device.client.close();
  await insist('/user/device_quit', { uid: 'cat', device_flag: 1 });
  await holds('both clients stop', () => assert.deepEqual([cat, stranger].map(({ client, endReason }) => [client.status, endReason]), [['closed', 12], ['closed', 2]]));
  say('held: a kick or an invalid token stops the client');
}

async function main() {
  const download = async (name) => (await fetch(`${clientApi}/${name}`)).text();
  assert.match(await download('sync.ts'), /export type Chat /);
  sync = await import(`data:text/javascript,${encodeURIComponent(await download('sync.js'))}`);
  for (const uid of USERS) await insist('/user/token', { uid, token: 'secret', device_flag: 1, device_level: 0 });
  const bob = await paging();
  await pushes(bob);
  await streams(bob);
  bob.client.close();
  await outbox();
  await failovers();
  await endings();
}

main().then(() => process.exit(0), (error) => {
  console.error(`seed ${seed}:`, error);
  process.exit(1);
});
