// Two people chat through the demo page, each in a browser context of their own; see README.md here.
'use strict';
const assert = require('node:assert/strict');
const { ask, complainedOnlyOf, demoId, holds, insist, payload, Person, PHONE, post, run, say } = require('./person.js');

const GROUP = 'club';
const [ANN, BOB, GROUP_ID] = ['user1', 'user2', 'group2'].map(demoId);

/** One after the other, so that they are in order. */
async function sendByApi(texts) {
  for (const text of texts) {
    await post('/message/send', { header: { red_dot: 1 }, from_uid: ANN, channel_id: GROUP_ID, channel_type: 2, payload: payload(text) });
  }
}

/** A picture that is far too large for a message. */
const noise = (page) => page.evaluate(async () => {
  const canvas = Object.assign(document.createElement('canvas'), { width: 1600, height: 1200 });
  const context = canvas.getContext('2d');
  const pixels = context.createImageData(1600, 1200);
  for (let place = 0; place < pixels.data.length; place += 1) pixels.data[place] = (place * 2654435761) >>> 24;
  context.putImageData(pixels, 0, 0);
  return canvas.toDataURL('image/png').split(',')[1];
});

async function persons(ann, bob) {
  const chat = ['hello Bob', '你好 Ann 🦀', '<img src=x onerror="document.title=1">'];
  await ann.logIn('');
  await ann.isLedAway();
  await ann.begin('bob', 'Chat with', 'this user has not logged in yet');
  await ann.send(chat[0]);
  await ann.progress('sent', '✓');
  await bob.logIn("bob's secret");
  await bob.unread('ann', 1);
  await bob.title('(1) Jindou chat');
  say('held: who comes later finds what was written');

  await bob.choose('ann');
  await bob.reads(chat.slice(0, 1));
  await bob.unread('ann', 0);
  await ann.progress('read', '✓✓');
  await bob.send(chat[1]);
  await ann.reads(chat.slice(0, 2));
  await ann.send(chat[2]);
  await bob.reads(chat);
  say('held: a person chat both ways');
  return chat;
}

async function group(ann, bob) {
  await bob.begin(GROUP, 'Create group', 'does not exist yet');
  await ann.begin(GROUP, 'Join group', 'anyone can join');
  await ann.send('hello all');
  await bob.reads(['hello all']);
  await bob.send('hello from Bob');
  await ann.reads(['hello all', 'hello from Bob']);
  await bob.progress('read', '✓✓ 1');
  await ann.page.getByRole('button', { name: '2 members' }).click();
  await ann.page.getByLabel('Add a member').fill('cat');
  await ann.page.getByLabel('Add a member').press('Enter');
  await holds('the members are listed', async () => {
    assert.deepEqual(await ann.page.locator('#members .name').allTextContents(), ['ann', 'bob', 'cat']);
    assert.equal(await ann.page.locator('#members .dot').count(), 2);
  });
  say('held: a group that grows');
}

async function twoDevices(ann, bob, phone, chat) {
  // Bob looks at the group meanwhile.
  await ann.choose('bob');
  chat.push('are you there?', 'hm');
  await ann.send(chat[3]);
  await ann.send(chat[4]);
  await bob.unread('ann', 2);
  await bob.page.reload();
  await bob.is('online');
  await bob.unread('ann', 2);
  await bob.title('(2) Jindou chat');
  await phone.logIn("bob's secret");
  await phone.unread('ann', 2);
  await phone.choose('ann');
  await phone.reads(chat);
  await bob.unread('ann', 0);
  await bob.title('Jindou chat');
  await ann.progress('read', '✓✓');
  say('held: what is read on a phone is read everywhere');

  const fits = () => phone.page.evaluate(() => document.documentElement.scrollWidth <= innerWidth);
  assert.equal(await phone.page.locator('#text').getAttribute('placeholder'), '消息');
  assert.ok(await fits(), 'the chat is as wide as the phone');
  await phone.page.goBack();
  await phone.entry('ann').waitFor();
  assert.ok(await fits(), 'the list is as wide as the phone');
  say('held: a phone, in Chinese');

  await bob.choose('ann');
  await bob.reads(chat);
}

async function pictureAndStream(ann, bob, chat) {
  const buffer = Buffer.from(await noise(ann.page), 'base64');
  await ann.page.locator('input[type="file"]').setInputFiles({ name: 'noise.png', mimeType: 'image/png', buffer });
  await holds('Bob sees the picture', async () => {
    const { width, size } = await bob.page.locator('#lines img').evaluate((image) => ({ width: image.naturalWidth, size: image.src.length }));
    assert.ok(width >= 200 && size <= 32_000, `${width} pixels, ${size} bytes of ${buffer.length}`);
  });
  say('held: a large picture arrives as a small one');

  const answer = { from_uid: ANN, channel_id: BOB, channel_type: 1, client_msg_no: 'answer' };
  const event = (event_id, event_type, payload) => post('/message/event', { ...answer, event_id, event_type, payload });
  await post('/message/send', { ...answer, is_stream: 1, setting: 128, header: { red_dot: 1 }, payload: payload('') });
  await event('1', 'stream.delta', { kind: 'text', delta: 'Forty' });
  await bob.reads([...chat, 'Forty']);
  // A page that is opened in the middle goes on with what is there.
  await bob.page.reload();
  await bob.reads([...chat, 'Forty']);
  await event('2', 'stream.delta', { kind: 'text', delta: '-two' });
  for (const person of [ann, bob]) await person.reads([...chat, 'Forty-two']);
  assert.equal(await bob.page.locator('.caret').count(), 1);
  await event('3', 'stream.close', {});
  await bob.page.locator('.caret').waitFor({ state: 'detached' });
  chat.push('Forty-two');
  await ann.progress('read', '✓✓');
  chat.push('written by the backend, piece by piece');
  await ann.page.locator('#text').fill(chat.at(-1));
  await ann.page.getByRole('button', { name: 'Send as a stream' }).click();
  await bob.reads(chat);
  await bob.page.locator('.caret').waitFor({ state: 'detached' });
  say('held: an answer is drawn as it comes');
}

/** Edits a message as another device would, without a notification. */
async function editByApi(seq, text) {
  const chat = { login_uid: ANN, channel_id: BOB, channel_type: 1 };
  const { messages: [{ message_idstr, version = '0' }] } = await post('/channel/messagesync', { ...chat, start_message_seq: seq, limit: 1 });
  const expected = { expected_version: version, expected_content_epoch: '0' };
  await post('/message/update', { ...chat, message_id: message_idstr, payload: payload(text), request_id: text, ...expected });
}

async function changes(ann, bob, phone, chat) {
  await ann.act(chat[0], 'Edit');
  const editor = ann.page.getByLabel('Edit message');
  assert.equal(await editor.inputValue(), chat[0]);
  await editByApi(1, 'concurrent edit');
  chat[0] = '<b>hello</b> again';
  await editor.fill(chat[0]);
  await editor.press('Enter');
  await ann.page.getByText('This message was changed on another device.').waitFor();
  await editor.press('Enter');
  await bob.reads(chat);

  await bob.act(chat[0], '👍');
  await ann.line(chat[0]).getByRole('button', { name: '👍 1' }).click();
  await bob.reactions(['👍 2']);
  await bob.line(chat[0]).getByRole('button', { pressed: true }).click();
  await ann.send('a mistake');
  await bob.act('a mistake', '🎉');
  await ann.reactions(['🎉 1', '👍 1']);
  await ann.act('a mistake', 'Recall');
  chat.push('Message recalled');
  await phone.entry('ann').getByText('消息已撤回').waitFor();
  await bob.reads(chat);
  await bob.reactions(['👍 1']);
  await bob.line(chat[0]).locator('.more').press('Enter');
  await bob.page.locator('.actions').waitFor();
  assert.doesNotMatch(await bob.page.locator('.actions').innerText(), /Edit|Recall/);
  await bob.page.keyboard.press('Escape');
  await bob.line(chat[0]).locator('.more:focus[aria-expanded="false"]').waitFor();
  say('held: edits, reactions and recalls arrive live');

  await ann.page.reload();
  await ann.reads(chat);
  await ann.reactions(['👍 1']);
  await ann.line(chat[0]).getByText('edited').waitFor();
  await ann.progress('read', '✓✓');
  say('held: changes and receipts survive a reload');
}

async function manyLines(bob) {
  const many = Array.from({ length: 75 }, (_, n) => `line ${n}`);
  await sendByApi(many);
  await bob.unread(GROUP, 75);
  // Logging out deletes the cache, from which a sync could bring every line.
  await bob.page.getByRole('button', { name: 'Log out' }).click();
  await bob.page.getByLabel('Your name').waitFor();
  await bob.logIn("bob's secret");
  await bob.unread(GROUP, 75);
  await bob.choose(GROUP);
  await holds('the newest page is shown', async () => {
    const texts = await bob.texts();
    assert.equal(texts.at(-1), 'line 74');
    assert.ok(texts.length < many.length, `${texts.length} lines`);
  });
  const whole = ['hello all', 'hello from Bob', ...many];
  await holds('scrolling brings all', async () => {
    await bob.page.locator('#scroll').evaluate((element) => (element.scrollTop = 0));
    assert.deepEqual(await bob.texts(), whole);
  });
  // Who reads above is not moved, and has not read what comes.
  await sendByApi(['below']);
  await bob.page.locator('#to-end').filter({ hasText: '1 new message' }).click();
  await bob.unread(GROUP, 0);
  await bob.reads([...whole, 'below']);
  say('held: history by scrolling');
}

async function search(bob, phone) {
  const { page } = bob;
  const lines = (count) => Array.from({ length: count }, (_, n) => [`line ${74 - n}`, 'line']);
  await bob.search('LINE', lines(20));
  await page.getByRole('button', { name: 'Search older messages' }).click();
  await bob.finds(lines(40));
  await bob.search('onerror', [['<img src=x onerror="document.title=1">', 'onerror']]);
  await bob.search('mistake', []);
  await page.getByText('No messages found.').waitFor();
  say('held: search pages through results, shows markup as text and omits a recalled message');

  // The result is more than a page away from the end of the chat.
  await bob.search('all hello', [['hello all', 'hello', 'all']]);
  await page.keyboard.press('ArrowDown');
  await page.keyboard.press('Enter');
  const isShown = (person, text) => holds(`${text} is in view`, async () => {
    const found = person.page.locator('#lines .found').filter({ hasText: text });
    const [line, view] = [await found.boundingBox(), await person.page.locator('#scroll').boundingBox()];
    assert.ok(line.y >= view.y && line.y + line.height <= view.y + view.height);
  });
  await isShown(bob, 'hello all');
  assert.ok(!(await bob.texts()).includes('below'));
  await holds('scrolling reaches the end', async () => {
    await page.locator('#scroll').evaluate((element) => (element.scrollTop = element.scrollHeight));
    const texts = await bob.texts();
    assert.deepEqual([texts.length, texts.at(-1)], [78, 'below']);
  });
  await page.keyboard.press('Escape');
  await page.locator('#open-search:focus').waitFor();

  await phone.page.getByRole('button', { name: '搜索消息' }).click();
  await phone.search('好', [['你好 Ann 🦀', '好']]);
  await phone.search('ine 35', [['line 35', 'ine', '35']]);
  await phone.page.locator('#results button').click();
  await isShown(phone, 'line 35');
  await phone.page.locator('#to-end').click();
  await holds('the phone is at the end', async () => assert.equal((await phone.texts()).at(-1), 'below'));
  await phone.page.goBack();
  await phone.page.getByText('1 条结果').waitFor();
  assert.ok(await phone.page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), 'the results are as wide as the phone');
  say('held: a result opens its chat at the message');
}

async function killedNode(ann, bob, chat) {
  await bob.choose('ann');
  // What cannot be told is told later, and not in a hurry.
  let told = 0;
  const path = '**/conversations/clearUnread';
  await bob.page.route(path, (route) => {
    told += 1;
    return route.abort();
  });
  for (const text of ['one', 'two', 'three']) {
    await ann.send(text);
    chat.push(text);
    await bob.reads(chat);
  }
  assert.ok(told <= 20, `it was tried ${told} times`);
  await bob.page.unroute(path);
  await holds('the server knows that Bob has read', async () => {
    const [newest] = await post('/conversation/sync', { uid: BOB, msg_count: 1 });
    assert.deepEqual([newest.channel_id, newest.unread], [ANN, 0]);
  });

  chat[0] = 'edited without a notification';
  await editByApi(1, chat[0]);
  await ask('kill');
  for (const person of [ann, bob]) await person.is('offline');
  const written = ['sent while the node was down', 'and one more', 'back again'];
  await bob.send(written[0]);
  await bob.send(written[1]);
  await ask('start');
  for (const person of [ann, bob]) await person.is('online');
  for (const person of [ann, bob]) await person.reads([...chat, ...written.slice(0, 2)]);
  await ann.send(written[2]);
  await bob.reads([...chat, ...written]);
  say('held: nothing is lost when the node dies');
}

async function pinsClearingAndRestore(ann, bob) {
  const [chat, all] = [{ login_uid: BOB, channel_id: ANN, channel_type: 1, notify: 1 }, await bob.texts()];
  const { messages: [last] } = await insist('/channel/messagesync', { ...chat, limit: 1 });
  await ask('backup');
  await post('/message/pinned', { ...chat, message_id: last.message_idstr, is_pinned: 1 });
  for (const person of [ann, bob]) await person.line(all.at(-1)).getByText('pinned').waitFor();
  await post('/message/offset', { ...chat, message_seq: last.message_seq });
  await bob.reads([]);
  await bob.entry('ann').waitFor({ state: 'detached' });
  await ann.send('lost in the restore');
  await bob.reads(['lost in the restore']);
  await ann.reads([...all, 'lost in the restore']);
  say('held: pins and cleared history');

  await ask('restore');
  for (const person of [ann, bob]) await person.reads(all);
  assert.equal(await ann.page.locator('.pinned').count(), 0);
  await ann.send('after the restore');
  for (const person of [ann, bob]) await person.reads([...all, 'after the restore']);
  say('held: a restore replaces the cache');
}

async function onlyOwnHosts(people) {
  for (const person of people) {
    const others = [...person.hosts].filter((host) => host !== 'data' && !host.startsWith('127.0.0.1:'));
    assert.deepEqual(others, [], `${person.uid} reached other hosts`);
  }
  const refused = await people[0].page.evaluate(async () => {
    const violation = new Promise((told) => document.addEventListener('securitypolicyviolation', (event) => told(event.effectiveDirective)));
    await fetch('http://example.invalid/').catch(() => undefined);
    return violation;
  });
  assert.equal(refused, 'connect-src');
  say('held: no other host was reached, and the page may not');
}

async function main(browser, people) {
  const [ann, bob] = [await Person.come(browser, 'ann'), await Person.come(browser, 'bob')];
  const phone = await Person.come(browser, 'bob', { locale: 'zh-CN', ...PHONE });
  people.push(ann, bob, phone);
  const chat = await persons(ann, bob);
  await group(ann, bob);
  await twoDevices(ann, bob, phone, chat);
  await pictureAndStream(ann, bob, chat);
  complainedOnlyOf(people);
  await changes(ann, bob, phone, chat);
  complainedOnlyOf([ann], /status of 409/);
  await manyLines(bob);
  await search(bob, phone);
  complainedOnlyOf(people);
  await killedNode(ann, bob, chat);
  await pinsClearingAndRestore(ann, bob);
  // A node that has just begun may refuse for a moment.
  complainedOnlyOf(people, /server responded with a status/);
  await onlyOwnHosts(people);

  await bob.page.getByRole('button', { name: 'Log out' }).click();
  await bob.page.getByLabel('Your name').waitFor();
  await bob.page.reload();
  await bob.page.getByLabel('Your name').waitFor();
  say('held: log out');
}

run(main);
