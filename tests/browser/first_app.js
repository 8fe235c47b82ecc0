// Runs the code of docs/develop/first-app.md, changing only its ports; see README.md here.
'use strict';
const assert = require('node:assert/strict');
const { execFileSync, execSync } = require('node:child_process');
const { randomUUID } = require('node:crypto');
const path = require('node:path');
const { DatabaseSync } = require('node:sqlite');
const { codeOf, folder, repository, save, startServer } = require('./manual.js');
const { ask, holds, insist, payload, Person, run, say } = require('./person.js');

const { JINDOU_API: api, JINDOU_CLIENT_API: clientApi, JINDOU_WS: ws, JINDOU_DEMO: app } = process.env;
/** The group that Ann creates in the app. */
const TEAM = { channel_id: '', channel_type: 2 };
/** Bob's other chats and their unread counts after he was offline. */
const CHATS = ['ann (1)', 'busy (210) [muted]', 'cat (1)', 'cleared (1)', 'empty (0)', 'joined (1)', 'read (0)', 'trimmed (1) [pinned]'];

/** Installs the packed client, saves the manual's three files and starts the backend. Resolves to its push notifications. */
async function startBackend() {
  execFileSync(path.join(repository, 'deploy/package/client.sh'), { env: { ...process.env, JINDOU_PACKAGES: folder } });
  const [install] = codeOf('first-app.md', 'npm install').split('\n');
  execSync(`${install} --offline --no-audit`, { cwd: folder });
  const backend = codeOf('first-app.md', '// backend.mjs');
  assert.ok(backend.trimEnd().split('\n').length <= 100, 'the backend is too long');
  save('backend.mjs', backend);
  save('index.html', codeOf('first-app.md', '<!-- index.html -->'));
  save('app.js', codeOf('first-app.md', '// app.js'));
  return startServer('backend.mjs');
}

/** The status of a request to the backend. */
async function backendStatus(login, route, body, type = 'application/json') {
  const headers = { Authorization: `Basic ${btoa(login)}`, 'Content-Type': type };
  return (await fetch(app + route, { method: 'POST', headers, body: JSON.stringify(body) })).status;
}

const newDevice = (browser, uid) => Person.come(browser, uid, { httpCredentials: { username: uid, password: 'password' } });

async function newTab({ page, uid }) {
  return { uid, page: await page.context().newPage() };
}

async function logIn({ page }) {
  await page.goto(`${app}/`);
  await page.locator('#status').getByText('online').waitFor();
}

const openChat = ({ page }, name) => page.locator('#chats').getByRole('button', { name }).dispatchEvent('click');
const press = ({ page }, name) => page.getByRole('button', { name, exact: true }).click();

/** Compares in alphabetical order, because the order across channels depends on their leaders' clocks. */
const shows = ({ page, uid }, selector, expected) =>
  holds(`${selector} of ${uid}`, async () => assert.deepEqual((await page.locator(selector).allTextContents()).sort(), expected));
const reads = ({ page, uid }, expected) =>
  holds(`${uid} reads`, async () => assert.deepEqual(await page.locator('#messages span').allTextContents(), expected));

async function submit({ page }, label, text) {
  await page.getByRole('textbox', { name: label, exact: true }).fill(text);
  await page.keyboard.press('Enter');
}

async function finds(person, query, expected) {
  await person.page.locator('#results').evaluate((list) => list.replaceChildren());
  await submit(person, 'Search', query);
  await shows(person, '#results li', expected);
}

/** The app may replace a button between the two halves of a real click. */
const click = ({ page }, text, name) => page.locator('li').filter({ hasText: text }).getByRole('button', { name }).dispatchEvent('click');

/** The status and error code of a request that the page makes with its own credentials. */
const attempt = ({ page }, route, body) => page.evaluate(async (request) =>
  (await import('/app.js')).client.post(...request).then(() => [200], ({ status, code }) => [status, code]), [route, body]);

const direct = (channel_id) => ({ channel_id, channel_type: 1 });
const group = (channel_id) => ({ channel_id, channel_type: 2 });

/** Sends through the backend's API, and returns the stored message. */
async function send(from_uid, channel, text, fields = {}) {
  const client_msg_no = randomUUID();
  await insist('/message/send', { ...channel, from_uid, client_msg_no, payload: payload(text), ...fields });
  return insist('/message', { ...channel, login_uid: from_uid, client_msg_no });
}

async function sync(ann, bob) {
  await logIn(ann);
  await submit(ann, 'Group name', 'team');
  await shows(ann, '#chats li', ['team (0)']);
  TEAM.channel_id = await ann.page.evaluate(async () => (await import('/app.js')).client.list()[0].channel_id);
  await submit(ann, 'New member', 'bob');
  await shows(ann, '#name', ['team [members: 2]']);
  await shows(ann, '#people span', ['ann [online]', 'bob']);
  const lines = [];
  for (const text of ['see you in 北京', 'a mistake']) {
    await submit(ann, 'Message', text);
    lines.push(`ann: ${text}`);
    await reads(ann, lines);
  }
  await submit(ann, 'Person', 'bob');
  await submit(ann, 'Message', '北京 in private');
  await shows(ann, '#chats li', ['bob (0)', 'team (0)']);
  await openChat(ann, 'team');
  await logIn(bob);
  await shows(bob, '#chats li', ['ann (1)', 'team (2)']);
  await openChat(bob, 'ann');
  await reads(bob, ['ann: 北京 in private']);
  await shows(bob, '#people span', ['ann [online]']);
  await openChat(bob, 'team');
  await reads(bob, lines);
  await shows(bob, '#people span', ['ann [online]', 'bob [online]']);
  await holds('Ann sees Bob typing', async () => {
    await bob.page.getByRole('textbox', { name: 'Message' }).press('a');
    assert.equal(await ann.page.locator('#typing').textContent(), 'bob is typing');
  });
  say('held: conversations, history, members, presence and typing');
}

async function backendChecks() {
  const invitation = { id: TEAM.channel_id, member: 'eve' };
  assert.equal(await backendStatus('ann:wrong', '/login', {}), 401);
  assert.equal(await backendStatus('bob:password', '/groups/add', invitation), 403);
  assert.equal(await backendStatus('bob:password', '/groups/remove', { ...invitation, member: 'ann' }), 403);
  assert.equal(await backendStatus('ann:password', '/groups/add', invitation, 'text/plain'), 404);
  assert.equal(await backendStatus('ann:password', '/hook?event=msg.offline', { header: {}, to_uids: ['bob'] }), 401);
  using database = new DatabaseSync(path.join(folder, 'app.db'), { readOnly: true });
  const tables = database.prepare("SELECT name FROM sqlite_schema WHERE type = 'table' ORDER BY name").all();
  assert.deepEqual(tables.map(({ name }) => name), ['accounts', 'groups', 'push_tokens']);
  say('held: the backend checks passwords, owners and signatures, and has three tables');
}

/** Carol gets a push from Dan's chat, but none from Mia's, which she has muted. */
async function muteAndPush(carol, notifications) {
  await logIn(carol);
  await Promise.all([carol.page.waitForResponse('**/push-token'), submit(carol, 'Push token', 'phone')]);
  await submit(carol, 'Person', 'mia');
  for (const name of ['Mute', 'Pin']) {
    await press(carol, name);
    await carol.page.getByRole('button', { name, exact: true, pressed: true }).waitFor();
  }
  for (const from of ['mia', 'dan']) await send(from, direct('carol'), 'hello');
  await holds('the list', async () => assert.deepEqual(await carol.page.locator('#chats li').allTextContents(), ['mia (1) [pinned] [muted]', 'dan (1)']));
  await carol.title('First app (1)');
  await holds('the push', () => assert.deepEqual(notifications.map(({ token, from }) => [token, from]), [['phone', 'dan']]));
  say('held: mute, pin and push');
}

/** The page loads, but cannot connect. */
async function reloads(carol) {
  const { page } = carol;
  await page.addInitScript(() => {
    if (sessionStorage.isOffline) globalThis.WebSocket = undefined;
  });
  const reload = async (expected) => {
    await page.reload();
    await openChat(carol, 'dan');
    await reads(carol, ['dan: hello', ...expected]);
  };
  await page.evaluate(async () => {
    sessionStorage.isOffline = 'yes';
    const { client } = await import('/app.js');
    client.close();
    // Resolves after the writes of `close`.
    await (await import('/sync.js')).browserStorage().getAllKeys();
    addEventListener('pagehide', () => client.send({ channel_id: 'dan', channel_type: 1 }, { content: 'while unloading' }));
  });
  const queued = ['carol: while unloading [sending]'];
  await reload(queued);

  await page.evaluate(() => {
    for (let size = 1 << 23; size >= 1; size /= 2) {
      try {
        localStorage.setItem(size, 'x'.repeat(size));
      } catch {
        // A smaller one may fit.
      }
    }
  });
  const tab = await newTab(carol);
  await tab.page.addInitScript(() => (globalThis.WebSocket = undefined));
  await tab.page.goto(`${app}/`);
  await openChat(tab, 'dan');
  await submit(carol, 'Message', 'storage full');
  queued.push('carol: storage full [sending]');
  await reads(tab, ['dan: hello', ...queued]);
  await tab.page.close();
  await reload(queued);

  await page.evaluate(() => (IDBObjectStore.prototype.put = undefined));
  await submit(carol, 'Message', 'nowhere');
  await reads(carol, ['dan: hello', ...queued, 'carol: nowhere [sending] [not saved]']);
  await page.evaluate(() => sessionStorage.clear());
  await reload(['carol: while unloading', 'carol: storage full']);
  await page.goto('about:blank');
  say('held: queued messages survive a reload and a full localStorage, or are marked');
}

async function change(ann, bob) {
  await finds(bob, 'mistake', ['team: a mistake']);
  ann.page.once('dialog', (dialog) => dialog.accept('meet in 北京 at <b>noon</b>'));
  await click(ann, 'see you', 'Edit');
  await click(ann, 'a mistake', 'Recall');
  for (const person of [ann, bob]) await reads(person, ['ann: meet in 北京 at <b>noon</b> [edited]', 'ann: (recalled)']);
  say('held: an edit and a recall');

  await finds(bob, '北京', ['ann: 北京 in private', 'team: meet in 北京 at <b>noon</b>']);
  await finds(bob, 'mistake', ['No matches']);
  say('held: search');

  // JavaScript cannot convert this object to a string.
  await send('ann', TEAM, { toString: 0 });
  await reads(bob, ['ann: meet in 北京 at <b>noon</b> [edited]', 'ann: (recalled)', 'ann: ']);
}

async function likeAndRead(ann, bob) {
  await click(bob, 'noon', 'Like');
  await bob.page.getByRole('button', { name: 'Mark as read' }).click();
  await reads(ann, ['ann: meet in 北京 at <b>noon</b> [edited] [read by 1] [👍 1]', 'ann: (recalled)', 'ann: ']);
  await shows(bob, '#chats li', ['ann (1)', 'team (0)']);
  // Only the author is sent the count.
  await bob.page.evaluate(async () => (await import('/app.js')).client.sync());
  await reads(bob, ['ann: meet in 北京 at <b>noon</b> [edited] [read by 1] [👍 1]', 'ann: (recalled)', 'ann: ']);
  await ann.page.evaluate(async () => (await import('/app.js')).client.send({ channel_id: 'bob', channel_type: 3 }, {}));
  await holds('another channel type is rejected', async () =>
    assert.deepEqual(await ann.page.evaluate(async () => (await import('/app.js')).client.outbox.map(({ reason }) => reason)), [23]));
  say('held: a reaction, a receipt and a restricted channel type');
}

/** Opens a chat, pages back to its start and compares all of it. */
async function hasHistory(person, name, expected) {
  await openChat(person, name);
  await holds(`the start of ${name}`, async () => assert.ok(await person.page.locator('#older').evaluate((older) => (older.click(), older.disabled))));
  await reads(person, expected);
}

const stateOf = ({ page }) => page.evaluate(async () => {
  const { client } = await import('/app.js');
  const chats = client.list().map(({ channel_id, unread, muted, pinned, data, member_count }) => ({ channel_id, unread, muted, pinned, data, member_count }));
  return { chats, badge: client.badge(), outbox: client.outbox };
});

/** Bob has two tabs and a second device, which are all offline. */
async function offline(ann, [bob, tab, device]) {
  const bobs = [bob, tab, device];
  const setOffline = (isOffline) => Promise.all([bob, device].map(({ page }) => page.context().setOffline(isOffline)));
  for (const other of [tab, device]) {
    await logIn(other);
    await openChat(other, 'team');
  }
  const groups = ['busy', 'cleared', 'deleted', 'erased', 'left', 'read', 'trimmed'];
  for (const name of groups) {
    await insist('/channel', { ...group(name), subscribers: ['ann', 'bob'] });
    for (const text of ['one', 'two']) await send('ann', group(name), text);
  }
  await insist('/channel/subscriber_add', { ...TEAM, subscribers: ['eve'] });
  const inTeam = (route, login_uid, fields) => insist(route, { ...TEAM, login_uid, notify: 1, ...fields });
  const ids = {};
  for (const text of ['edit', 'recall', 'delete', 'hide', 'pin', 'react', 'undo']) ids[text] = (await send('ann', TEAM, text)).message_idstr;
  await inTeam('/message/pinned', 'ann', { message_id: ids.undo, is_pinned: 1 });
  await inTeam('/reactions', 'ann', { message_id: ids.undo, emoji: '🎉' });
  await send('eve', TEAM, 'erase');
  const receipt = await send('bob', TEAM, 'receipt', { setting: 128 });
  const { client_msg_no } = await send('ann', TEAM, '', { is_stream: 1 });
  const append = (delta) => insist('/message/event', { ...TEAM, client_msg_no, event_id: delta, event_type: 'stream.delta', payload: { kind: 'text', delta } });
  await append('答案');
  const earlier = ['ann: meet in 北京 at <b>noon</b> [edited] [read by 1] [👍 1]', 'ann: (recalled)', 'ann: '];
  const before = [...earlier, 'ann: edit', 'ann: recall', 'ann: delete', 'ann: hide', 'ann: pin', 'ann: react', 'ann: undo [pinned] [🎉 1]',
    'eve: erase', 'bob: receipt', 'ann: 答案'];
  const setSettings = (name, settings) => insist('/conversations/settings', { ...group(name), uid: 'bob', ...settings });
  await setSettings('read', { muted: true, pinned: true, data: 'old draft' });
  const listed = ['ann (1)', 'team (1)', ...groups.map((name) => `${name} (2)${name === 'read' ? ' [pinned] [muted]' : ''}`)].sort();
  for (const person of bobs) {
    await reads(person, before);
    await shows(person, '#chats li', listed);
  }

  await setOffline(true);
  for (const person of bobs) await shows(person, '#status', ['offline']);
  const queued = ['bob: queued 1 [sending]', 'bob: queued 2 [sending]'];
  await submit(bob, 'Message', 'queued 1');
  await reads(tab, [...before, queued[0]]);
  await submit(tab, 'Message', 'queued 2');
  const edit = { payload: payload('new text'), request_id: 'edit', expected_version: '0', expected_content_epoch: '0' };
  await inTeam('/message/update', 'ann', { message_id: ids.edit, ...edit });
  await inTeam('/message/revoke', 'ann', { message_ids: [ids.recall] });
  await inTeam('/message/delete', 'ann', { message_ids: [ids.delete], for_all: 1 });
  await inTeam('/message/delete', 'bob', { message_ids: [ids.hide] });
  await send('ann', TEAM, 'expire', { expire: 1 });
  await insist('/user/erase', { uid: 'eve', keep_messages: 0 });
  await holds('the erasure', async () => {
    const reply = await fetch(`${api}/user/erase?uid=eve`, { headers: { token: process.env.WK_MANAGERTOKEN } });
    assert.equal((await reply.json()).state, 'done');
  });

  await ask('kill');
  await inTeam('/message/pinned', 'ann', { message_id: ids.pin, is_pinned: 1 });
  await inTeam('/message/pinned', 'ann', { message_id: ids.undo, is_pinned: 0 });
  for (const uid of ['ann', 'bob']) await inTeam('/reactions', uid, { message_id: ids.react, emoji: '👍' });
  await inTeam('/reactions', 'ann', { message_id: ids.undo, emoji: '' });
  await inTeam('/message/readed', 'ann', { message_ids: [receipt.message_idstr] });
  await append(' is');
  // The first is more than a page. The second resets its chat, and fills its last page exactly.
  const [missed, flood] = [45, 208].map((length) => Array.from({ length }, (_, n) => `message ${n}`));
  for (const text of missed) await send('ann', TEAM, text);
  for (const text of flood) await send('ann', group('busy'), text);
  await insist('/message/offset', { ...group('cleared'), login_uid: 'bob', message_seq: 1 });
  await insist('/messages/retention', { ...group('trimmed'), through_seq: 1 });
  await insist('/conversations/delete', { ...group('deleted'), uid: 'bob' });
  await insist('/conversations/clearUnread', { ...group('read'), uid: 'bob' });
  await insist('/channel/subscriber_remove', { ...group('left'), subscribers: ['bob'] });
  await insist('/channel/delete', { ...group('erased'), erase: 1 });
  await insist('/channel', { ...group('joined'), subscribers: ['ann', 'bob'] });
  await send('ann', group('joined'), 'welcome');
  await send('cat', direct('bob'), 'hello');
  await insist('/channel', { ...group('empty'), subscribers: ['ann', 'bob'] });
  await insist('/channel/subscriber_add', { ...TEAM, subscribers: ['fay', 'gus'] });
  await setSettings('read', { muted: false, pinned: false, data: '' });
  await setSettings('busy', { muted: true });
  await setSettings('trimmed', { pinned: true, data: 'new draft' });
  await holds('the new chats are listed', async () => {
    const listed = (await insist('/conversation/sync', { uid: 'bob', msg_count: 1 })).map((chat) => chat.channel_id);
    assert.ok(listed.includes('cat') && listed.includes('joined'));
  });
  for (const person of [bob, tab]) await reads(person, [...before, ...queued]);

  await setOffline(false);
  const byAnn = (texts) => texts.map((text) => `ann: ${text}`);
  const team = (answer) => [...earlier, 'ann: new text [edited]', 'ann: (recalled)', '(deleted)', '(deleted)', 'ann: pin [pinned]', 'ann: react [👍 2]',
    'ann: undo', '(deleted)', 'bob: receipt [read by 1]', `ann: ${answer}`, '(deleted)', ...byAnn(missed), 'bob: queued 1', 'bob: queued 2'];
  for (const person of bobs) {
    await reads(person, team('答案 is'));
    await holds('the open member list', async () => assert.deepEqual(
      (await person.page.locator('#people span').allTextContents()).map((text) => text.split(' ')[0]), ['ann', 'bob', 'fay', 'gus']));
  }
  await append(' 42');
  const isExact = async (person) => {
    await shows(person, '#chats li', [...CHATS, 'team (0)'].sort());
    await hasHistory(person, 'busy', byAnn(['one', 'two', ...flood]));
    for (const name of ['cleared', 'trimmed']) await hasHistory(person, name, ['ann: two']);
    await hasHistory(person, 'joined', ['ann: welcome']);
    await hasHistory(person, 'cat', ['cat: hello']);
    await hasHistory(person, 'team', team('答案 is 42'));
    await shows(person, '#name', ['team [members: 4]']);
  };
  for (const person of bobs) await isExact(person);
  const state = await stateOf(bob);
  assert.deepEqual([state.chats[0].data, state.badge, state.outbox], ['new draft', 5, []]);
  for (const person of [tab, device]) assert.deepEqual(await stateOf(person), state);
  await reads(ann, team('答案 is 42').with(before.indexOf('ann: hide'), 'ann: hide'));
  say('held: two tabs and a second device agree after being offline through every change and a failover');

  await ask('start');
  await tab.page.close();
  await device.page.evaluate(async () => (await import('/app.js')).client.logOut());
  for (const person of [bob, device]) {
    await logIn(person);
    await isExact(person);
    assert.deepEqual(await stateOf(person), state);
  }
  await device.page.goto('about:blank');
  say('held: a reloaded tab and a new login show the same');
}

async function removal(ann, bob) {
  const history = { ...TEAM, login_uid: 'ann', limit: 10 };
  const id = (await send('ann', TEAM, 'not by Bob')).message_idstr;
  assert.deepEqual(await attempt(bob, '/message/revoke', { ...TEAM, login_uid: 'ann', message_ids: [id] }), [403, 'forbidden']);
  const body = JSON.stringify({ ...TEAM, subscribers: ['bob'] });
  assert.equal((await fetch(`${api}/channel/subscriber_remove`, { method: 'POST', body })).status, 401);
  await Promise.all([ann.page.waitForResponse('**/groups/remove'), click(ann, 'bob', 'Remove')]);
  // nginx passes consecutive requests to different nodes.
  for (let node = 0; node < 3; node += 1) assert.deepEqual(await attempt(bob, '/channel/messagesync', history), [403, 'forbidden']);
  assert.equal((await attempt(ann, '/channel/messagesync', history))[0], 200);

  await shows(bob, '#chats li', CHATS);
  assert.ok(await bob.page.locator('#chat').isHidden());
  await shows(ann, '#name', ['team [members: 3]']);
  await finds(bob, '北京', ['ann: 北京 in private']);
  say('held: a removed member is denied');
}

async function main(browser, people) {
  const notifications = await startBackend();
  for (const uid of ['ann', 'bob', 'bob', 'carol']) people.push(await newDevice(browser, uid));
  const [ann, bob, device, carol] = people;
  await muteAndPush(carol, notifications);
  await reloads(carol);
  await sync(ann, bob);
  await backendChecks();
  await change(ann, bob);
  await likeAndRead(ann, bob);
  await offline(ann, [bob, await newTab(bob), device]);
  for (const person of [ann, bob]) await shows(person, '#status, #error', ['', 'online']);
  await removal(ann, bob);
  const hosts = [app, clientApi, ws].map((url) => new URL(url).host);
  for (const person of people) assert.deepEqual([...person.hosts].sort(), hosts.sort());
  assert.ok(notifications.every(({ from }) => from === 'dan'), 'a muted chat was pushed');
  say('held: the page never calls the API port');
}

run(main);
