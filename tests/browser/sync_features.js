// The sync client's list, settings, members, presence and typing, and the manual's push example; see README.md here.
'use strict';
const assert = require('node:assert/strict');
const { randomUUID } = require('node:crypto');
const { mock } = require('node:test');
const { ConnectStatus, Conversation, WKSDK } = require('wukongimjssdk');
const { codeOf, save, startServer } = require('./manual.js');
const { holds, insist, say } = require('./person.js');
const { Device, group, prepare, register, send, sync, withUser } = require('./sync_device.js');

// The SDK logs every packet.
console.log = () => {};

const direct = (channel_id) => ({ channel_id, channel_type: 1 });
const ids = (chats) => chats.map((chat) => chat.channel_id);
const lists = (user, expected) => holds(`the list of ${user.uid}`, () => assert.deepEqual(ids(user.client.list()), expected));
const counts = (user, badge) => holds(`the badge of ${user.uid}`, () => assert.equal(user.client.badge(), badge));

async function listOrder(user) {
  // At least two of them write within one second, whatever their names.
  const writers = ['dan', 'al', 'fay', 'cy', 'eve', 'bo'];
  for (const round of [writers, writers.toReversed()]) {
    for (const from_uid of round) await send(direct(user.uid), 'hi', { from_uid });
    await holds("the server's order", async () => {
      const listed = ids(await insist('/conversation/sync', { uid: user.uid, msg_count: 1 }));
      assert.deepEqual([listed.length, ids(user.client.list())], [writers.length, listed]);
    });
  }
  await counts(user, 2 * writers.length);
  const order = ids(user.client.list());
  for (const chat of user.client.list()) await user.client.evict(chat, 0);
  assert.deepEqual(ids(user.client.list()), order);
  say("held: chats of the same second are in the server's order");
}

async function settings(user) {
  const other = await Device.synced(user.uid);
  for (const from_uid of ['bob', 'cat', 'cat']) await send(direct(user.uid), 'hi', { from_uid });
  await counts(other, 3);
  const [bob, cat] = [direct('bob'), direct('cat')];
  await user.client.setSettings(bob, { pinned: true, data: 'a draft' });
  await user.client.setSettings(cat, { muted: true });
  assert.deepEqual([ids(user.client.list()), user.client.badge()], [['bob', 'cat'], 1]);
  await lists(other, ['bob', 'cat']);
  await counts(other, 1);
  assert.equal(other.chat(bob).data, 'a draft');

  await other.client.setSettings(bob, { pinned: false, data: '' });
  await other.client.setSettings(cat, { muted: false });
  await lists(user, ['cat', 'bob']);
  await counts(user, 3);
  assert.equal(user.chat(bob).data, '');
  await other.client.setSettings(direct('new'), { data: 'not cached' });
  await holds('the draft', () => assert.equal(user.chat(direct('new')).data, 'not cached'));
  await assert.rejects(user.client.setSettings(bob, { data: 'x'.repeat(1025) }), { status: 400 });
  other.client.close();
  say('held: settings reach the other device, and change the list and the badge');
}

async function deletedChats(user) {
  const channel = await group('deleted', ['old'], [user.uid]);
  await user.reads(channel, ['old']);
  await user.client.post('/conversations/delete', channel);
  await lists(user, []);
  for (const text of ['new 1', 'new 2']) await send(channel, text);
  await user.reads(channel, ['new 1', 'new 2']);
  await user.client.evict(user.chat(channel), 1);
  await user.view();
  assert.deepEqual(user.texts(channel), ['new 1', 'new 2']);
  say('held: paging back stops where a chat was deleted');
}

async function members() {
  const signals = [];
  await register('member');
  const user = await Device.synced('member', { onMembers: (group) => signals.push(group) });
  const channel = await group('members', [], ['member', 'x', 'y']);
  await lists(user, ['members']);
  assert.deepEqual([user.chat(channel).member_count, user.chat(channel).messages], [3, []]);
  const first = await user.client.members(channel, { limit: 2 });
  assert.deepEqual(first, { total: 3, members: [{ uid: 'member', online: true }, { uid: 'x', online: false }], more: true });
  assert.deepEqual((await user.client.members(channel, { after: 'x' })).members, [{ uid: 'y', online: false }]);

  const late = user.lose(({ params }) => params?.type === 'members_changed');
  await insist('/channel/subscriber_add', { ...channel, subscribers: ['z'] });
  const event = await late;
  await insist('/channel/subscriber_remove', { ...channel, subscribers: ['x', 'y'] });
  await holds('the count', () => assert.equal(user.chat(channel).member_count, 2));
  user.deliver(event);
  assert.equal(user.chat(channel).member_count, 2);

  await user.sync();
  signals.length = 0;
  await insist('/channel/subscriber_add', { ...channel, subscribers: ['member', 'w'], reset: 1 });
  await holds('the signal for an equal count', () => assert.deepEqual([signals[0], user.chat(channel).member_count], [channel, 2]));
  await insist('/channel/subscriber_remove', { ...channel, subscribers: ['member'] });
  await lists(user, []);
  user.client.close();
  say('held: joining, leaving and paging a group, and its count');
}

async function presenceAndTyping(user) {
  await register('typist');
  const typist = await Device.synced('typist');
  const [chat, toUser] = [direct('typist'), direct(user.uid)];
  assert.deepEqual([await user.client.presence([]), await user.client.presence(['typist'])], [[], []]);
  const start = Date.now();
  const types = (to, shownIn) => holds('the indicator', () => {
    for (let key = 0; key < 10; key += 1) typist.client.sendTyping(to);
    assert.deepEqual(user.client.typing(shownIn), ['typist']);
  });
  await types(toUser, chat);
  assert.ok(typist.requests.filter((request) => request === '/channel/typing').length <= 1 + (Date.now() - start) / 3000);
  assert.deepEqual([user.client.list(), user.received, typist.client.typing(toUser)], [[], [], []]);
  const message = user.lose(({ method }) => method === 'recv');
  typist.client.send(toUser, { content: 'hi' });
  user.deliver(await message);
  assert.deepEqual(user.client.typing(chat), []);

  const channel = await group('typing', [], [user.uid, 'typist']);
  await types(channel, channel);
  await holds('the presence', async () => assert.deepEqual(await user.client.presence(['typist']), [{ uid: 'typist', online: true }]));
  typist.client.close();
  await holds('the last visit', async () => assert.ok((await user.client.presence(['typist']))[0].last_seen > 0));
  await holds('the indicator expires', () => assert.deepEqual(user.client.typing(channel), []));
  say('held: presence, and typing until a message or a timeout');
}

/** The test fires the client's timer and fakes the server's response, instead of waiting ten minutes. */
async function stalledStreams(user) {
  const channel = await user.joins('stalled');
  const timers = mock.method(globalThis, 'setTimeout');
  const stream = { ...channel, from_uid: 'ann', client_msg_no: 'stalls' };
  const append = (delta) => insist('/message/event', { ...stream, event_id: randomUUID(), event_type: 'stream.delta', payload: { kind: 'text', delta } });
  await send(stream, '', { ...stream, is_stream: 1 });
  await append('a');
  await user.reads(channel, ['a']);
  await user.sync();
  const [tenMinutesLater] = timers.mock.calls.findLast(({ arguments: [, ms] }) => ms >= 600_000).arguments;
  timers.mock.restore();
  const chat = user.chat(channel);
  user.fakeSync = { chats: [{ ...chat, messages: [{ ...chat.messages[0], stalled: 1 }] }], more: false };
  tenMinutesLater();
  await holds('the stall', () => assert.equal(chat.messages[0].stalled, 1));
  user.fakeSync = undefined;
  await append('b');
  await user.reads(channel, ['ab']);
  assert.equal(chat.messages[0].stalled, undefined);
  say('held: a silent stream stalls, and a delta resumes it');
}

/** The SDK counts pushes, and takes everything else from its conversation sync. */
async function sdkBadge(user) {
  const sdk = WKSDK.shared();
  await insist('/user/token', { uid: user.uid, token: 'phone', device_flag: 2, device_level: 0 });
  Object.assign(sdk.config, { uid: user.uid, token: 'phone', deviceFlag: 2, addr: `${process.env.JINDOU_WS}/` });
  sdk.config.provider.syncRemindersCallback = async () => [];
  sdk.config.provider.syncConversationsCallback = async () => (await insist('/conversation/sync', { uid: user.uid, msg_count: 1 }))
    .map(({ channel_id, channel_type, unread }) => Object.assign(new Conversation(), { channel: sdk.newChannel(channel_id, channel_type), unread }));
  sdk.connect();
  await holds('the SDK connects', () => assert.equal(sdk.connectManager.status, ConnectStatus.Connected));
  const agree = (badge) => holds('the badges', async () => {
    await sdk.conversationManager.sync();
    assert.deepEqual([user.client.badge(), sdk.conversationManager.getAllUnreadCount()], [badge, badge]);
  });
  for (const channel of [direct('bob'), await group('badge', [], [user.uid, 'bob'])]) {
    const replies = [
      () => user.client.send(channel, { type: 1, content: 'from the client' }),
      () => sdk.chatManager.send(sdk.newMessageText('from the SDK'), sdk.newChannel(channel.channel_id, channel.channel_type)),
    ];
    for (const reply of replies) {
      for (const text of ['one', 'two']) await send(channel.channel_type === 1 ? direct(user.uid) : channel, text, { from_uid: 'bob', header: { red_dot: 1 } });
      await agree(2);
      await reply();
      await agree(0);
      await user.sync();
      await agree(0);
    }
  }
  sdk.disconnect();
  say("held: the badge equals the official SDK's after a reply from either device");
}

async function pushExample(user, notifications) {
  const channel = await group('push', [], [user.uid, 'listener']);
  await user.client.setSettings(channel, { muted: true });
  const texts = (uid) => notifications.filter((notification) => notification.uid === uid).map(({ text, badge }) => `${text} ${badge}`);
  await send(channel, 'muted');
  await holds('the push', () => assert.deepEqual(texts('listener'), ['muted 1']));
  await send(channel, '', { payload: sync.encodePayload({ type: 1, content: 'mention', mention: { uids: [user.uid] } }) });
  await holds('the mention', () => assert.deepEqual(texts(user.uid), ['mention 0']));
  say('held: the push example honours mute, except for a mention');
}

async function main() {
  save('push.mjs', codeOf('push.md', 'createServer'));
  const notifications = await startServer('push.mjs', { SECRET: process.env.WK_WEBHOOK_SECRET });
  await prepare();
  await members();
  for (const test of [listOrder, settings, deletedChats, presenceAndTyping, stalledStreams, sdkBadge]) await withUser(test);
  await withUser(pushExample, notifications);
}

main().then(() => process.exit(0), (error) => {
  console.error(error);
  process.exit(1);
});
