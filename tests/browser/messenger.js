// The demo page's settings, members, presence and typing, for a user with two devices; see README.md here.
'use strict';
const assert = require('node:assert/strict');
const { complainedOnlyOf, demoId, holds, payload, Person, PHONE, post, run, say } = require('./person.js');

const [ANN, BOB] = ['user1', 'user2'].map(demoId);
const CLUB = { channel_id: demoId('group1'), channel_type: 2 };
/** The members in one page of the list. */
const MEMBERS_PAGE = 20;

async function useMenu({ page }, action) {
  await page.locator('#talk > header .more').click();
  await page.getByRole('button', { name: action, exact: true }).click();
}

async function newGroup(ann, bob, phone) {
  for (const person of [ann, bob, phone]) await person.logIn('');
  await ann.begin('club', 'Create group', 'does not exist yet');
  await ann.sees('#chats .name', ['club']);
  await ann.page.getByRole('button', { name: '1 member' }).click();
  await ann.page.getByLabel('Add a member').fill('bob');
  await ann.page.getByLabel('Add a member').press('Enter');
  for (const person of [bob, phone]) await person.sees('#chats .name', ['club']);
  await ann.sees('#about', ['2 members']);
  await ann.sees('#members .digest', ['You', 'online now']);
  say('held: a new group is listed before its first message');
}

async function members(ann) {
  const guests = Array.from({ length: MEMBERS_PAGE }, (_, n) => `guest${10 + n}`);
  await post('/channel/subscriber_add', { ...CLUB, subscribers: guests.map(demoId) });
  await ann.sees('#members h2', ['22 members']);
  await ann.sees('#members .name', guests);
  await ann.page.getByRole('button', { name: 'Show more members' }).click();
  await ann.sees('#members .name', [...guests, 'ann', 'bob']);
  // The count stays the same.
  await post('/channel/subscriber_add', { ...CLUB, reset: 1, subscribers: [...[...guests.slice(1), 'host'].map(demoId), ANN, BOB] });
  await ann.sees('#members .name', [...guests.slice(1), 'host', 'ann', 'bob']);
  await post('/channel/subscriber_add', { ...CLUB, reset: 1, subscribers: [ANN, BOB] });
  await ann.sees('#members .name', ['ann', 'bob']);
  await ann.sees('#about', ['2 members']);
  say('held: the member list is paged and follows changes');
}

/** Keeps typing, because an indicator is best effort and expires. */
function typeUntil(typist, what, probe) {
  return holds(what, async () => {
    await typist.page.locator('#text').fill('typing');
    await probe();
  });
}

async function typing(ann, bob, phone) {
  await bob.choose('club');
  await typeUntil(ann, 'Ann is typing', async () => {
    assert.equal(await bob.page.locator('#about').textContent(), 'ann is typing …');
    assert.equal(await phone.entry('club').locator('.digest').textContent(), 'ann 正在输入……');
  });
  await ann.send('hello all');
  await bob.reads(['hello all']);
  await bob.sees('#about', ['2 members']);
  say('held: typing is shown in the chat and in the list');
}

async function muteAndPin(ann, bob, phone) {
  await ann.begin('bob', 'Chat with', 'a user of this demo');
  await ann.send('hello Bob');
  await bob.sees('#chats .name', ['ann', 'club']);
  await useMenu(bob, 'Pin');
  await useMenu(bob, 'Mute');
  await phone.sees('#chats .name', ['club', 'ann']);
  await phone.entry('club').getByRole('img', { name: '免打扰' }).waitFor();
  await bob.choose('ann');
  await bob.reads(['hello Bob']);
  await phone.unread('ann', 0);
  await post('/message/send', { ...CLUB, header: { red_dot: 1 }, from_uid: ANN, payload: payload('muted') });
  await phone.unread('club', 1);
  await phone.title('Jindou 聊天');
  await bob.send('hello Ann');
  await phone.entry('ann').getByText('hello Ann').waitFor();
  await phone.sees('#chats .name', ['club', 'ann']);
  await phone.choose('club');
  await useMenu(phone, '取消置顶');
  await useMenu(phone, '取消免打扰');
  await bob.sees('#chats .name', ['ann', 'club']);
  await bob.sees('#chats .flag', []);
  say('held: mute and pin follow on the other device');
}

async function drafts(bob, phone) {
  await bob.page.locator('#text').fill('unfinished 🦀');
  await phone.entry('ann').getByText('草稿: unfinished 🦀').waitFor({ state: 'attached' });
  await phone.page.getByRole('button', { name: '返回会话列表' }).click();
  await phone.choose('ann');
  await phone.hasTyped('#text', 'unfinished 🦀');

  // A draft above the server's limit is not cut, and clears the outdated one.
  const long = '长'.repeat(400);
  await bob.page.locator('#text').fill(long);
  await bob.page.getByText('This draft is too long to be saved.').waitFor();
  await phone.hasTyped('#text', '');
  await bob.hasTyped('#text', long);
  await bob.page.locator('#text').fill('finished');
  await phone.hasTyped('#text', 'finished');
  await phone.page.locator('#text').press('Enter');
  await bob.reads(['hello Bob', 'hello Ann', 'finished']);
  await bob.hasTyped('#text', '');
  say('held: a draft moves between devices until it is sent');
}

async function streams(bob) {
  const stream = { from_uid: ANN, channel_id: BOB, channel_type: 1, client_msg_no: 'answer' };
  const event = (event_id, event_type, payload) => post('/message/event', { ...stream, event_id, event_type, payload });
  await post('/message/send', { ...stream, is_stream: 1, payload: payload('') });
  await event('1', 'stream.delta', { kind: 'text', delta: 'Forty' });
  await bob.line('Forty').locator('.caret').waitFor();

  // The server marks a stream only after ten minutes. Without a cursor, it returns the message again.
  await bob.page.route('**/demo/sync', async (route) => {
    const body = route.request().postDataJSON();
    for (const chat of body.chats) delete chat.cursor;
    const response = await route.fetch({ postData: body });
    const json = await response.json();
    for (const message of json.chats?.flatMap((chat) => chat.messages ?? []) ?? []) if (message.client_msg_no === 'answer') message.stalled = 1;
    await route.fulfill({ response, json });
  });
  await bob.page.reload();
  await bob.line('Forty').getByText('stalled').waitFor();
  assert.equal(await bob.page.locator('.caret').count(), 0);
  await bob.page.unrouteAll({ behavior: 'wait' });
  await event('2', 'stream.delta', { kind: 'text', delta: '-two (c++)' });
  await bob.line('Forty-two').locator('.caret').waitFor();
  await bob.sees('.stalled', []);
  say('held: a stalled stream is marked until it resumes');

  await event('3', 'stream.close', {});
  await event('4', 'stream.finish', {});
  await bob.search('c++ FORTY', [['Forty-two (c++)', 'Forty', 'c++']]);
  await bob.page.keyboard.press('Escape');
  say('held: a finished stream is found');
}

async function deletion(ann, bob, phone) {
  bob.page.once('dialog', (dialog) => dialog.accept());
  await useMenu(bob, 'Delete chat');
  for (const person of [bob, phone]) await person.sees('#chats .name', ['club']);
  await phone.reads([]);
  await ann.send('still there?');
  await bob.choose('ann');
  for (const person of [bob, phone]) await person.reads(['still there?']);
  say('held: a deleted chat returns without its old messages');
}

async function presenceAndOutbox(ann, bob) {
  await bob.sees('#about', ['online now']);
  let isCut = true;
  await ann.page.routeWebSocket(/./, (socket) => (isCut ? socket.close() : socket.connectToServer()));
  await ann.page.reload();
  await ann.is('offline');
  await bob.page.locator('#about').getByText(/^last seen: \w+, \d\d:\d\d$/).waitFor();
  say('held: the partner is online, then last seen');

  await ann.send('queued');
  await ann.line('queued').waitFor();
  await ann.page.reload();
  await ann.line('queued').waitFor();
  isCut = false;
  await bob.reads(['still there?', 'queued']);
  say('held: a queued message survives a reload');
}

run(async (browser, people) => {
  people.push(await Person.come(browser, 'ann'), await Person.come(browser, 'bob'), await Person.come(browser, 'bob', { locale: 'zh-CN', ...PHONE }));
  const [ann, bob, phone] = people;
  await newGroup(ann, bob, phone);
  await members(ann);
  await typing(ann, bob, phone);
  await muteAndPin(ann, bob, phone);
  await drafts(bob, phone);
  await streams(bob);
  await deletion(ann, bob, phone);
  await presenceAndOutbox(ann, bob);
  complainedOnlyOf(people);
});
