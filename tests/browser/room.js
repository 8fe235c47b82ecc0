// Two viewers watch a room in the demo page, which joins through the unmodified wukongimjssdk; see README.md here.
'use strict';
const assert = require('node:assert/strict');
const { ask, complainedOnlyOf, demoId, holds, payload, Person, PHONE, post, run, say } = require('./person.js');

const [ANN, BOB] = ['user1', 'user2'].map(demoId);
const ROOM = { channel_id: demoId('room1'), channel_type: 9 };
/** The number of messages that the page keeps. */
const MESSAGES_MAX = 200;

const configure = (settings) => post('/room', { channel_id: ROOM.channel_id, ...settings });
const announce = (text) => post('/message/send', { ...ROOM, from_uid: demoId('host'), payload: payload(text) });
const inRoom = (person, status) => person.page.locator(`.room[data-status="${status}"]`).waitFor();
const shows = (person, selector, text) => person.page.locator(selector).filter({ hasText: text }).waitFor();

async function watch(person, offer) {
  await person.begin('show', offer, 'show');
  await inRoom(person, 'online');
}

async function joining(ann, bob) {
  const texts = ['welcome', '<img src=x onerror="document.title=1">', '你好 🦀'];
  for (const person of [ann, bob]) await person.logIn('');
  await watch(ann, 'Watch room');
  await shows(ann, '#viewers', '1 viewer');
  await announce(texts[0]);
  await ann.reads(texts.slice(0, 1));
  await ann.send(texts[1]);
  await ann.reads(texts.slice(0, 2));
  await watch(bob, '进入直播间');
  await bob.reads(texts.slice(0, 2));
  await bob.send(texts[2]);
  for (const person of [ann, bob]) await person.reads(texts);
  assert.deepEqual(await ann.page.locator('#lines .from').allTextContents(), ['host', 'ann', 'bob']);
  say('held: a new room replays its backlog and delivers messages');

  await shows(ann, '#viewers', '2 viewers');
  await shows(bob, '#viewers', '2 人在看');
  assert.ok(await bob.page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), 'the room fits a phone');
  await bob.page.getByRole('button', { name: '离开直播间' }).click();
  await shows(ann, '#viewers', '1 viewer');
  await watch(bob, '进入直播间');
  await bob.reads(texts);
  say('held: the viewer count follows joins and leaves');
  return texts;
}

async function rejections(ann, bob, texts) {
  await configure({ slow_mode: 3600 });
  texts.push('first');
  await ann.send('first');
  await ann.send('second');
  await shows(ann, '#error', 'slow mode');
  assert.equal(await ann.page.locator('#text').inputValue(), 'second');
  await configure({ slow_mode: 0, muted: 1 });
  await bob.send('muted');
  await shows(bob, '#error', '全员禁言');
  await configure({ muted: 0 });
  texts.push('second');
  await ann.page.locator('#text').press('Enter');
  for (const person of [ann, bob]) await person.reads(texts);
  assert.equal(await ann.page.locator('#error').count(), 0);
  say('held: slow mode and mute reject messages and keep their text');
}

async function reconnecting(people, texts) {
  await ask('kill');
  for (const person of people) await inRoom(person, 'offline');
  await ask('start');
  texts.push('after the restart');
  await announce(texts.at(-1));
  for (const person of people) await person.reads(texts);
  say('held: viewers rejoin after a crash, without duplicates');
}

async function manyMessages(ann) {
  const many = Array.from({ length: MESSAGES_MAX }, (_, n) => `message ${n}`);
  await Promise.all(many.map(announce));
  await holds('only the latest messages remain', async () => assert.deepEqual((await ann.texts()).sort(), many.toSorted()));
  await holds('the view follows', async () => {
    assert.ok(await ann.page.locator('#scroll').evaluate((view) => view.scrollTop > 0 && view.scrollHeight - view.scrollTop - view.clientHeight < 2));
  });
  say('held: the page keeps a limited number of messages');
}

async function noConversation(ann) {
  // A member's chat connection receives the room too, and the server lists it as a conversation.
  await post('/channel/subscriber_add', { ...ROOM, subscribers: [ANN] });
  await announce('for members');
  await shows(ann, '#lines .text', 'for members');
  await post('/message/send', { from_uid: demoId('cat'), channel_id: ANN, channel_type: 1, payload: payload('hello') });
  const listsOnlyCat = async () => {
    await ann.entry('cat').waitFor();
    assert.deepEqual(await ann.page.locator('#chats .name').allTextContents(), ['cat']);
  };
  await listsOnlyCat();
  await ann.page.reload();
  await listsOnlyCat();
  await inRoom(ann, 'online');
  say('held: a room is not listed as a conversation');
}

async function unavailable(person) {
  const [SUBACK, UNAVAILABLE] = [11, 15];
  let subacks = 0;
  await person.page.routeWebSocket(/./, (socket) => {
    socket.connectToServer().onMessage((packet) => {
      // The reason code is the last byte.
      if (Buffer.isBuffer(packet) && packet[0] >> 4 === SUBACK && ++subacks === 1) packet[packet.length - 1] = UNAVAILABLE;
      socket.send(packet);
    });
  });
  await person.page.reload();
  await inRoom(person, 'online');
  assert.ok(subacks >= 2, `${subacks} SUBACKs`);
  say('held: a join is retried while the room is unavailable');
}

async function removal(ann, bob) {
  const forged = Buffer.from(JSON.stringify({ type: 99, cmd: 'roomLeft', param: { ...ROOM, reason: 4 } })).toString('base64');
  await post('/message/send', { header: { no_persist: 1 }, from_uid: demoId('cat'), channel_id: ANN, channel_type: 1, payload: forged });
  await post('/room/kick', { channel_id: ROOM.channel_id, uids: [BOB], seconds: 3600 });
  await shows(bob, '#error', '您已被移出直播间');
  await announce('after the kick');
  await shows(ann, '#lines .text', 'after the kick');
  await bob.page.reload();
  await shows(bob, '#error', '您已被移出直播间');
  assert.deepEqual(await bob.texts(), []);
  await post('/room/kick', { channel_id: ROOM.channel_id, uids: [BOB], seconds: 0 });
  await bob.page.getByRole('button', { name: '重新进入' }).click();
  await shows(bob, '#lines .text', 'after the kick');
  await post('/channel/delete', ROOM);
  await shows(ann, '#error', 'This room is closed.');
  await shows(bob, '#error', '直播间已关闭');
  say('held: a kick and closing remove viewers, and a forged command does not');
}

run(async (browser, people) => {
  const ann = await Person.come(browser, 'ann');
  const bob = await Person.come(browser, 'bob', { locale: 'zh-CN', ...PHONE });
  people.push(ann, bob);
  const texts = await joining(ann, bob);
  await rejections(ann, bob, texts);
  complainedOnlyOf(people);
  await reconnecting(people, texts);
  await manyMessages(ann);
  await noConversation(ann);
  await unavailable(bob);
  await removal(ann, bob);
  // A node that has just started may reject requests.
  complainedOnlyOf(people, /server responded with a status/);
  for (const { hosts } of people) assert.deepEqual([...hosts].filter((host) => !host.startsWith('127.0.0.1:')), []);
});
