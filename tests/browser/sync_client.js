// The sync client, as a node serves it, against a cluster; see README.md here.
'use strict';
const assert = require('node:assert/strict');
const { randomUUID } = require('node:crypto');
const { ask, holds, insist, payload, say } = require('./person.js');
const { Device, devices, download, group, history, prepare, register, send, sync, USERS, withUser } = require('./sync_device.js');

const { JINDOU_SEED: seed = '1' } = process.env;

let state = Number(seed);
const random = (limit) => (state = (state * 48271) % 2147483647) % limit;
const pick = (list) => list[random(list.length)];
const sleep = (ms) => new Promise((wake) => setTimeout(wake, ms));
const numbered = (length) => Array.from({ length }, (_, n) => `message ${n}`);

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
  await Promise.race([bob.client.sync(), sleep(1000)]);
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
  const channel = await bob.joins('pushes', ['one'], ['ann', 'cat']);
  const lost = bob.lose(({ method }) => method === 'recv');
  for (const text of ['two', 'three']) await send(channel, text);
  await bob.reads(channel, ['one', 'two', 'three']);
  await recall(channel, 1);
  await bob.reads(channel, ['one', 'recalled', 'three']);
  bob.deliver(await lost);
  assert.deepEqual(bob.texts(channel), ['one', 'recalled', 'three']);

  await bob.sync();
  // Only the delayed response may bring the recall.
  const event = bob.lose(({ params }) => params?.type === 'message_changes');
  await recall(channel, 0);
  await event;
  const response = bob.delay('/sync');
  void bob.client.sync();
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
  const ann = await Device.synced('ann', { saved: JSON.parse(saved) });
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

/** Resolves once the devices have no sync in flight, and forgets their requests. */
async function settle(users) {
  for (const user of users) await user.sync();
  for (const user of users) user.requests = [];
}

async function changes() {
  const uids = ['author', 'reader', 'watcher'];
  for (const uid of uids) await register(uid);
  const channel = await group('changes', ['start'], uids);
  await holds('the chat is listed', async () => {
    for (const uid of uids) assert.equal((await insist('/sync', { uid })).chats.length, 1);
  });
  const users = await Promise.all(uids.map((uid) => Device.synced(uid, { receipts: true })));
  const [author, reader, watcher] = users;
  // The hundredth message causes a sync.
  for (const user of users) user.client.syncer.phase = 0;
  const last = (user) => user.chat(channel).messages.at(-1);
  const httpRequests = (user) => user.requests.filter((request) => request.startsWith('/'));
  await settle(users);
  author.client.send(channel, { content: 'first' });
  for (const user of users) await user.reads(channel, ['start', 'first']);
  assert.deepEqual([author.client.outbox, author.chat(channel).unread, users.flatMap(httpRequests)], [[], 0, []]);

  const message_id = last(author).message_idstr;
  const post = (user, path, fields) => user.client.post(path, { ...channel, ...fields });
  await post(reader, '/message/readed', { message_ids: [message_id] });
  await holds('the receipt', () => assert.equal(last(author).readed_count, 1));
  const badge = () => [reader.chat(channel).readed_to_msg_seq, reader.chat(channel).unread];
  for (const message_seq of [1, 2]) {
    await post(reader, '/conversations/clearUnread', { message_seq });
    await holds('the badge', () => assert.deepEqual(badge(), [message_seq, 2 - message_seq]));
  }
  await post(reader, '/reactions', { message_id, emoji: '👍' });
  for (const user of users) await holds('the reaction', () => assert.deepEqual(last(user).reactions, [{ emoji: '👍', count: 1, mine: user === reader }]));
  assert.equal(last(watcher).readed_count, undefined);
  await insist('/message/pinned', { ...channel, login_uid: 'author', message_id, is_pinned: 1, notify: 1 });
  await holds('the pin', () => assert.equal(last(watcher).is_pinned, 1));
  const unedited = last(watcher);
  await post(author, '/message/update', { message_id, payload: payload('edited'), request_id: '1', expected_version: '0', expected_content_epoch: author.client.epoch });
  await watcher.reads(channel, ['start', 'edited']);
  assert.equal(sync.payloadOf(unedited).content, 'first', 'a change replaces the object');
  await post(author, '/message/revoke', { message_ids: [message_id] });
  for (const user of users) await user.reads(channel, ['start', 'recalled']);
  assert.deepEqual([last(watcher).reactions, last(watcher).is_pinned], [undefined, undefined]);
  const readerRequests = ['/message/readed', '/conversations/clearUnread', '/conversations/clearUnread', '/reactions', '/sync'];
  assert.deepEqual(users.map(httpRequests), [['/message/update', '/message/revoke'], readerRequests, []]);
  say('held: a send, read, receipt, reaction, pin, edit or recall makes no other member sync');

  await settle(users);
  const position = { ...channel, readed_to_msg_seq: 2, unread: 0 };
  const forged = btoa(JSON.stringify({ type: 99, cmd: 'unreadClear', param: position }));
  const header = { syncOnce: true, noPersist: true };
  watcher.deliver({ method: 'recv', params: { header, fromUid: 'reader', channelId: 'changes', channelType: 2, messageSeq: 0, payload: forged } });
  await holds('the sync after a forged position', () => assert.deepEqual(httpRequests(watcher), ['/sync']));
  assert.equal(watcher.chat(channel).unread, 2);
  say("held: another user's read position changes no badge");

  author.client.send(channel, { content: 'second' });
  for (const user of users) await user.reads(channel, ['start', 'recalled', 'second']);
  const lost = watcher.lose(({ params }) => params?.type === 'message_changes');
  const second = { message_id: last(author).message_idstr };
  await post(author, '/message/update', { ...second, payload: payload('missed'), request_id: '2', expected_version: '0', expected_content_epoch: author.client.epoch });
  const edit = await lost;
  await post(reader, '/reactions', { ...second, emoji: '🎉' });
  await watcher.reads(channel, ['start', 'recalled', 'missed']);
  watcher.deliver(edit);
  await watcher.client.inOrder(async () => assert.equal(last(watcher).reactions[0].count, 1));
  for (const user of users) user.client.close();
  say('held: the next event reveals a lost edit, and a late event changes nothing');
}

async function invalidChannels(user) {
  const channels = [['', 1], [' \u0085', 2], ['\ud800', 2], [7, 2], ['g', 0], ['g', 256], ['g', 1.5], ['g', '2'], [7, 11], ['g'.repeat(1 << 20), 2]];
  for (const [channel_id, channel_type] of channels) {
    await user.client.sync({ channel_id, channel_type });
    user.client.send({ channel_id, channel_type }, {});
  }
  await user.client.sync();
  assert.deepEqual([user.client.error, user.client.chats.size], [undefined, 0]);
  assert.deepEqual(user.client.outbox.map((item) => `${item.state} ${item.reason}`), channels.map(() => 'failed 16'));
  say('held: an invalid channel is not cached');
}

/** Sends a stream to `address`, and expects it, its delta and its recall in `chat`. */
async function follows(user, chat, address) {
  const stream = { ...chat, from_uid: 'ann', client_msg_no: randomUUID(), ...address };
  await send(stream, 'start', { ...stream, is_stream: 1 });
  await user.reads(chat, ['start']);
  await user.receives('start');
  // Each push must have an effect of its own: a hidden chat is also synced by a timer.
  const delta = user.lose(({ params }) => params?.type === 'stream.delta');
  await insist('/message/event', { ...stream, event_id: '1', event_type: 'stream.delta', payload: { kind: 'text', delta: 'text' } });
  user.deliver(await delta);
  assert.deepEqual(user.texts(chat), ['text']);
  const updated = user.lose(({ params }) => params?.type === 'message_changes');
  await insist('/message/revoke', { ...chat, login_uid: user.uid, message_ids: [user.chat(chat).messages[0].message_idstr] });
  user.deliver(await updated);
  await user.client.inOrder(async () => assert.deepEqual(user.texts(chat), ['recalled']));
}

async function agents(user) {
  const [bot, own, answers] = ['bot', `${user.uid}@bot`, `bot@${user.uid}`].map((channel_id) => ({ channel_id, channel_type: 11 }));
  const lost = user.lose(({ result }) => result?.messageSeq);
  [bot, own, answers].forEach((channel, n) => user.client.send(channel, { content: `message ${n}` }));
  await lost;
  user.client.reconnect();
  await user.reads(own, numbered(3));
  assert.deepEqual([user.client.outbox, user.requests.filter((method) => method === 'send').length], [[], 3]);
  await follows(user, answers, { channel_id: user.uid, from_uid: 'bot' });
  say('held: both directions of an agent chat');
}

async function systemAccount(user) {
  await follows(user, { channel_id: '____system', channel_type: 1 }, { channel_id: user.uid, from_uid: '' });
  assert.equal(user.client.chats.size, 1);
  say('held: direct messages from the system account');
}

async function otherTypes(user) {
  const { uid } = user;
  for (const channel_type of [3, 6, 7, 8, 9, 10, 255]) {
    const channel = { channel_id: { 3: `${uid}|desk`, 10: uid }[channel_type] ?? 'other', channel_type };
    if (channel_type === 8) await insist('/tmpchannel/subscriber_set', { ...channel, uids: [uid] });
    else await insist('/channel', { ...channel, subscribers: [channel.channel_id === 'other' ? uid : 'clerk'] });
    await follows(user, channel);
  }
  const [left, late] = [await group('left', [], [uid]), user.lose(({ params }) => params?.channelId === 'left')];
  await send(left, 'goodbye');
  await insist('/channel/subscriber_remove', { ...left, subscribers: [uid] });
  user.deliver(await late);
  await user.sync();
  await holds('the chat is dropped', () => assert.equal(user.chat(left), undefined));
  await user.receives('goodbye');
  say('held: messages of other types, and of an unreadable chat');
}

/** Repeats `push` for longer than five unthrottled syncs take, and allows one sync per 3 s. */
async function isThrottled(user, push) {
  await user.sync();
  const [start, before] = [Date.now(), user.syncs.length];
  for (let n = 0; n < 12; n += 1) await Promise.all([push(n), sleep(100)]);
  const count = user.syncs.length - before;
  assert.ok(count <= 1 + (Date.now() - start) / 3000, `${count} syncs`);
  return count;
}

async function commands(user) {
  const channel = await user.joins('commands');
  const command = (type) => async (n) => {
    const fields = { type, content: `${type} ${n}`, param: { channel_id: `unknown ${n}`, channel_type: 2 } };
    await send(channel, '', { header: { sync_once: 1, no_persist: 1 }, payload: sync.encodePayload(fields) });
  };
  assert.equal(await isThrottled(user, command(1)), 0);
  assert.ok(await isThrottled(user, command(99)));
  await user.receives('99 11');
  say('held: commands cause few full syncs');
}

async function unmergedDeltas(user) {
  const channel = await user.joins('deltas');
  await send(channel, '', { client_msg_no: 'tools', is_stream: 1 });
  await user.reads(channel, ['']);
  const delta = { ...channel, from_uid: 'ann', client_msg_no: 'tools', event_type: 'stream.delta', payload: { kind: 'text', delta: 'x' } };
  for (const fields of [{ payload: { kind: 'json' } }, { client_msg_no: 'uncached' }, { event_key: 'tool' }]) {
    await isThrottled(user, () => insist('/message/event', { ...delta, event_id: randomUUID(), ...fields }));
  }
  const tool = () => user.chat(channel).messages[0].event_meta.events.find(({ event_key }) => event_key === 'tool');
  await holds('the last delta arrives', () => assert.equal(tool().snapshot.text, 'x'.repeat(12)));
  say('held: deltas that cannot be merged cause few syncs');
}

async function hiddenChats(user) {
  await user.joins('kept', ['one']);
  const peers = Array.from({ length: 10_001 }, (_, n) => `peer${n}`);
  for (const channel_id of peers) void user.client.sync({ channel_id, channel_type: 1 });
  await user.sync();
  assert.deepEqual(user.client.save().chats.map((chat) => chat.channel_id), ['kept', ...peers.slice(-1000)]);
  say('held: the oldest hidden chats are dropped');
}

async function largeChats(user) {
  const channel = await user.joins('large', ['start']);
  const texts = ['start', ...numbered(10)];
  user.drops = ({ method }) => method === 'recv';
  for (const content of texts.slice(1)) await send(channel, '', { payload: btoa(JSON.stringify({ content, padding: 'x'.repeat(500_000) })) });
  user.syncs = [];
  await user.client.sync();
  assert.deepEqual([user.texts(channel), user.syncs.length >= 3], [texts, true]);

  // A message arrives between the parts of a reset.
  user.chat(channel).cursor = 'invalid';
  const [first, done] = [user.delay('/sync'), user.client.sync()];
  (await first)();
  const [release, recv] = [await user.delay('/sync'), user.lose(({ params }) => params?.messageSeq === 12)];
  await send(channel, 'end');
  user.deliver(await recv);
  assert.deepEqual(user.texts(channel), texts.slice(0, user.texts(channel).length));
  release();
  await done;
  assert.deepEqual(user.texts(channel), [...texts, 'end']);
  say('held: a large chat continues over several calls, without gaps');
}

async function endlessMore(user) {
  [user.fakeSync, user.syncs] = [{ chats: [], more: true }, []];
  // Ends a loop that never pauses.
  Object.defineProperty(user.fakeSync, 'more', { get: () => user.syncs.length < 100 });
  const [start, done] = [Date.now(), user.client.sync()];
  await holds('the sync continues', () => assert.ok(user.syncs.length >= 4));
  user.client.close();
  const count = user.syncs.length;
  assert.ok(count <= 2 + (Date.now() - start) / 200, `${count} syncs`);
  await done;
  assert.equal(user.syncs.length, count);
  say('held: `more` is paced, and ends with the client');
}

async function unavailableChats(user) {
  const channel = await user.joins('unavailable', ['one']);
  [user.fakeSync, user.syncs] = [{ chats: [{ ...channel, state: 'unavailable' }], more: false }, []];
  // After a lost message, the client cannot append its own.
  const lost = user.lose(({ method }) => method === 'recv');
  await send(channel, 'lost');
  await lost;
  user.client.send(channel, { content: 'two' });
  await holds('the sync is retried', () => assert.ok(user.syncs.length >= 2));
  assert.deepEqual([user.client.error.code, user.texts(channel), user.client.outbox.map((item) => item.state)], ['unavailable', ['one'], ['sent']]);
  user.fakeSync = undefined;
  await user.reads(channel, ['one', 'lost', 'two']);
  assert.deepEqual([user.client.error, user.client.outbox], [undefined, []]);
  say('held: an unavailable chat is kept and retried');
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
    () => client.setSettings(channel, { [pick(['muted', 'pinned'])]: pick([true, false]) }),
    () => client.evict(chat, 3),
    () => client.loadOlder(chat),
    async () => client.reconnect(),
  ])().catch((error) => assert.ok(error.isTemporary || [403, 404, 409].includes(error.status), error));
}

async function failovers() {
  const channels = await Promise.all(['a', 'b', 'c', 'd:|', 'e', 'f'].map((id) => group(id, ['start'])));
  const users = await Promise.all(USERS.map((uid) => Device.synced(uid)));
  const sent = [];
  const events = [];
  for (const user of users) {
    user.drops = (packet) => {
      // Change events are lost, repeated and reordered.
      if (packet.params?.type === 'message_changes') return events.push({ user, packet }) % 3 === 0;
      // Some connections break between a commit and its acknowledgement.
      return packet.result?.messageSeq % 16 === 0 && (user.client.reconnect(), true);
    };
  }
  const repeat = ({ user, packet }) => user.socket.onmessage && user.deliver(packet);
  for (const fault of ['kill', 'start', 'kill', 'start']) {
    const pending = [];
    for (let step = 0; step < 60; step += 1) {
      const [user, channel] = [pick(users), pick(channels)];
      sent.push({ user, channel, item: user.client.send(channel, { content: `message ${sent.length}` }) });
      pending.push(act(pick(users), pick(channels)));
      if (events.length) repeat(pick(events));
      if (step === 30) pending.push(ask(fault));
      // Paces the load, so that the fault falls inside it.
      await sleep(random(80));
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

  assert.ok(events.filter(({ packet }) => JSON.parse(packet.params.data).messages).length > 10);
  for (const user of users) {
    await user.sync();
    events.filter((event) => event.user === user).reverse().forEach(repeat);
    await user.client.inOrder(async () => {});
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
  assert.match(await download('sync.ts'), /export type Chat /);
  await prepare();
  const bob = await paging();
  await pushes(bob);
  await streams(bob);
  bob.client.close();
  await outbox();
  await changes();
  const tests = [invalidChannels, agents, systemAccount, otherTypes, commands, unmergedDeltas, hiddenChats, largeChats, endlessMore, unavailableChats];
  for (const test of tests) await withUser(test);
  await failovers();
  await endings();
}

main().then(() => process.exit(0), (error) => {
  console.error(`seed ${seed}:`, error);
  process.exit(1);
});
