// The sync client keeps its messages and keeps running, whatever the app, its storage or its runtime do; see README.md here.
'use strict';
const assert = require('node:assert/strict');
const { holds, say } = require('./person.js');
const { Device, download, group, history, prepare, register, send, sync } = require('./sync_device.js');

const OFFLINE = { ws: async () => '' };

/** The storage of one browser. */
class SharedStorage {
  values = new Map();
  listeners = new Set();
  isFull = false;

  /** A tab is notified of the other tabs' writes. */
  openTab() {
    const { values, listeners } = this;
    let own;
    const notify = (key) => listeners.forEach((listener) => listener === own || setImmediate(listener, key));
    return {
      getAllKeys: async () => [...values.keys()].reverse(),
      getItem: async (key) => values.get(key) ?? null,
      setItem: async (key, value) => {
        if (this.isFull) throw new Error('full');
        values.set(key, value);
        notify(key);
      },
      removeItem: async (key) => void (values.delete(key) && notify(key)),
      subscribe(listener) {
        listeners.add((own = listener));
        return () => listeners.delete(listener);
      },
    };
  }
}

const stored = async (channel) => (await history(channel)).map((message) => sync.payloadOf(message).content);
const stores = (channel, texts) => holds(`the history of ${channel.channel_id}`, async () => assert.deepEqual(await stored(channel), texts));
const queues = ({ client }, expected) =>
  holds('the outbox', () => assert.deepEqual(client.outbox.map(({ payload, state }) => `${payload.content} ${state}`), expected));

async function closedTabs() {
  const [channel, browser] = [await group('closed tabs', ['start']), new SharedStorage()];
  const earlier = await Device.synced('ann', { storage: browser.openTab() });
  earlier.client.close();
  const tabs = [0, 1].map(() => new Device('ann', { ...OFFLINE, storage: browser.openTab() }));
  await tabs[0].reads(channel, ['start']);
  for (const content of ['one', 'two']) tabs[0].client.send(channel, { content });
  await queues(tabs[1], ['one sending', 'two sending']);
  tabs[0].client.close();
  tabs[1].client.send(channel, { content: 'three' });
  tabs[1].client.close();

  const other = await Device.synced('bob', { storage: browser.openTab() });
  assert.deepEqual(other.client.outbox, []);
  await other.client.logOut();
  browser.values.set('jindou-outbox/ann/corrupt', '{');
  const later = await Device.synced('ann', { storage: browser.openTab() });
  await stores(channel, ['start', 'one', 'two', 'three']);
  await queues(later, []);
  await later.client.logOut();
  assert.deepEqual([...browser.values.keys()], []);
  say('held: the next start sends what two closed tabs had queued');
}

async function openTabs() {
  const [channel, browser] = [await group('open tabs'), new SharedStorage()];
  const tabs = await Promise.all([0, 1].map(() => Device.synced('ann', { storage: browser.openTab() })));
  const offline = new Device('ann', { ...OFFLINE, storage: browser.openTab() });
  for (const content of ['one', 'two']) offline.client.send(channel, { content });
  offline.client.close();
  for (const tab of tabs) await tab.reads(channel, ['one', 'two']);
  for (const tab of tabs) await queues(tab, []);
  assert.deepEqual(await stored(channel), ['one', 'two']);

  tabs[0].client.send({ channel_id: 'absent', channel_type: 2 }, { content: 'rejected' });
  for (const tab of tabs) await queues(tab, ['rejected failed']);
  tabs[1].client.discard(tabs[1].client.outbox[0]);
  for (const tab of tabs) await queues(tab, []);
  for (const tab of tabs) tab.client.close();
  say("held: open tabs send a closed one's messages once, and share a discard");
}

async function brokenStorage() {
  const [channel, browser] = [await group('broken storage'), new SharedStorage()];
  let url = '';
  const ann = new Device('ann', { ws: async () => url, storage: browser.openTab() });
  const cleared = ann.client.send(channel, { content: 'cleared' });
  browser.isFull = true;
  const unsaved = ann.client.send(channel, { content: 'unsaved' });
  await holds('the warning', () => assert.deepEqual([cleared.unsaved, unsaved.unsaved], [undefined, true]));
  const keys = [...browser.values.keys()];
  for (const key of keys) await browser.openTab().removeItem(key);
  url = ann.url;
  await stores(channel, ['cleared', 'unsaved']);
  ann.client.close();

  const fail = () => {
    throw new Error('broken');
  };
  const bob = await Device.synced('bob', { storage: { getAllKeys: fail, getItem: fail, setItem: fail, removeItem: fail } });
  bob.client.send(channel, { content: 'still sent' });
  await bob.reads(channel, ['cleared', 'unsaved', 'still sent']);
  bob.client.close();
  say('held: a full, cleared or broken storage loses no message, and is reported');
}

async function sharedDeviceId() {
  const channel = await group('shared ID');
  const tabs = [0, 1].map(() => new Device('ann', { deviceId: 'browser' }));
  await holds('the tabs settle', () => {
    assert.deepEqual(tabs.map(({ client }) => client.status), ['online', 'online']);
    assert.notEqual(tabs[0].deviceIds.at(-1), tabs[1].deviceIds.at(-1));
  });
  assert.ok(tabs.every(({ deviceIds }) => deviceIds[0] === 'browser'));
  await send(channel, 'to both', { from_uid: 'bob' });
  for (const tab of tabs) await tab.reads(channel, ['to both']);
  for (const tab of tabs) tab.client.close();

  const alone = await Device.synced('ann', { deviceId: 'browser' });
  for (let logins = 2; logins <= 5; logins += 1) {
    alone.client.reconnect();
    await holds('the next login', () => assert.deepEqual([alone.deviceIds.length, alone.client.status], [logins, 'online']));
  }
  assert.deepEqual(new Set(alone.deviceIds), new Set(['browser']));
  alone.client.close();
  say('held: two tabs with one device ID settle');
}

async function faultyApp() {
  const channel = await group('faulty app');
  const logged = new Set();
  const log = console.error;
  console.error = (error) => logged.add(error.message);
  const failing = (name) => () => {
    throw new Error(name);
  };
  const callbacks = Object.fromEntries(['onChange', 'onUpdate', 'onMembers'].map((name) => [name, failing(name)]));
  let address = failing('ws');
  const ann = new Device('ann', { ...callbacks, onMessage: async () => failing('onMessage')(), ws: () => address() });
  await holds('the first attempt fails', () => assert.equal(ann.client.status, 'offline'));
  address = async () => 'not a URL';
  await holds('the address is reported', () => assert.ok(ann.client.error));

  const payload = { content: 'original' };
  const item = ann.client.send(channel, payload);
  payload.content = item.payload.content = 'changed';
  const circular = {};
  circular.self = circular;
  for (const invalid of [circular, { id: 1n }, undefined]) ann.client.retry(ann.client.send(channel, invalid));
  ann.client.send(channel, { content: 'next' });
  assert.equal(JSON.parse(JSON.stringify(ann.client.save())).outbox.length, 5);
  address = async () => ann.url;
  await ann.reads(channel, ['original', 'next']);
  assert.deepEqual(await stored(channel), ['original', 'next']);
  assert.deepEqual(ann.client.outbox.map(({ state, reason }) => `${state} ${reason}`), Array(3).fill('failed 9'));

  ann.deliver({ method: 'event', params: { type: 'custom', data: 'not JSON' } });
  await send(channel, 'pushed', { from_uid: 'bob' });
  await ann.reads(channel, ['original', 'next', 'pushed']);
  await ann.sync();
  ann.client.close();
  await holds('the exceptions', () => assert.deepEqual(logged, new Set(['onChange', 'onUpdate', 'onMembers', 'onMessage'])));
  // The last `onChange` is deferred.
  await new Promise(setImmediate);
  console.error = log;

  let attempts = 0;
  const waiting = new Device('bob', { api: `${process.env.JINDOU_CLIENT_API}/`, ws: async () => ((attempts += 1) < 3 ? '' : waiting.url) });
  for (const expected of [1, 2, 3]) {
    await new Promise(setImmediate);
    assert.equal(attempts, expected, 'reconnect() ends the backoff');
    if (expected < 3) waiting.client.reconnect();
  }
  await waiting.sync();
  waiting.client.close();
  say('held: invalid addresses, exceptions and changed or invalid payloads stop nothing');
}

async function tokens() {
  const api = process.env.JINDOU_CLIENT_API;
  const issued = [undefined, 'stale', 'first', 'second', 'third'];
  await register('renewer', 'first');
  const token = async () => issued.shift() ?? Promise.reject(new Error('the backend is unreachable'));
  const user = await Device.synced('renewer', { api, token });
  await register('renewer', 'second');
  await Promise.all([1, 2, 3].map(() => user.client.post('/sync', {})));
  assert.deepEqual(issued, ['third'], 'concurrent requests share a renewal');
  await register('renewer', 'third');
  user.client.reconnect();
  await holds('the login', () => assert.deepEqual([issued, user.client.status], [[], 'online']));
  user.client.close();

  const ended = [async () => undefined, async () => 'never valid'].map((token) => new Device('renewer', { api, token }));
  await holds('both clients stop', () => assert.deepEqual(ended.map(({ endReason }) => endReason), [2, 2]));
  say('held: a rejected token is renewed, but not for ever');
}

/** Node.js itself needs some of the globals, so only the client loses those. */
async function olderRuntimes() {
  const source = await download('sync.js');
  const missing = 'const AbortSignal = {}, crypto = undefined, TextDecoder = undefined, structuredClone = undefined;';
  Object.assign(sync, await import(`data:text/javascript,${encodeURIComponent(missing + source)}`));
  const channel = await group('older runtimes', ['北京🦀']);
  const ann = await Device.synced('ann', { api: process.env.JINDOU_CLIENT_API });
  for (const content of ['é', 'two']) ann.client.send(channel, { content });
  await ann.reads(channel, ['北京🦀', 'é', 'two']);
  assert.equal(sync.streamTextOf({ stream_data: btoa('a\xffb') }), 'a\ufffdb');
  say('held: no need for AbortSignal.timeout, crypto or TextDecoder');
}

async function main() {
  await prepare();
  for (const test of [closedTabs, openTabs, brokenStorage, sharedDeviceId, faultyApp, tokens, olderRuntimes]) await test();
}

main().then(() => process.exit(0), (error) => {
  process.stderr.write(`${error.stack}\n`);
  process.exit(1);
});
