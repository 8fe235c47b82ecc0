// Runs the code of docs/develop/first-app.md, changing only its ports; see README.md here.
'use strict';
const assert = require('node:assert/strict');
const { spawn } = require('node:child_process');
const { randomUUID } = require('node:crypto');
const { once } = require('node:events');
const fs = require('node:fs');
const path = require('node:path');
const { ask, holds, insist, payload, Person, run, say } = require('./person.js');

const { JINDOU_API: api, JINDOU_CLIENT_API: clientApi, JINDOU_WS: ws, JINDOU_DEMO: app, JINDOU_FOLDER: folder, JINDOU_MANUAL: manual } = process.env;
const TEAM = { channel_id: 'team', channel_type: 2 };
/** Bob's other chats and their unread counts after he was offline. */
const CHATS = ['ann (1)', 'busy (210)', 'cat (1)', 'cleared (1)', 'joined (1)', 'read (0)', 'trimmed (1)'];

/** Saves the manual's three files, downloads the sync client and starts the backend. */
async function startBackend() {
  const ports = { 3000: app, 5001: api, 5002: clientApi, 5200: ws };
  const blocks = [...fs.readFileSync(manual, 'utf8').matchAll(/^```(?:js|html)\n(.*?)^```$/gms)].map(([, code]) => code);
  for (const name of ['backend.mjs', 'index.html', 'app.js']) {
    const code = blocks.find((block) => block.includes(`// ${name}\n`) || block.includes(`<!-- ${name} -->`));
    assert.ok(code, `the manual has no ${name}`);
    fs.writeFileSync(path.join(folder, name), code.replace(/\b(3000|5001|5002|5200)\b/g, (port) => new URL(ports[port]).port));
  }
  fs.writeFileSync(path.join(folder, 'sync.js'), await (await fetch(`${clientApi}/sync.js`)).text());
  const backend = spawn(process.execPath, ['backend.mjs'], { cwd: folder, stdio: ['ignore', 'pipe', 'inherit'] });
  process.on('exit', () => backend.kill());
  await Promise.race([once(backend.stdout, 'data'), once(backend, 'exit')]);
  assert.equal(backend.exitCode, null, 'the backend has exited');
  for (const target of ['//', '/login?uid=ann']) assert.equal((await fetch(app + target)).status, 404);
}

async function logIn({ page, uid }) {
  await page.goto(`${app}/?uid=${uid}`);
  await page.locator('#status').getByText('online').waitFor();
}

/** Compares in alphabetical order, because the order across channels depends on their leaders' clocks. */
const shows = ({ page, uid }, selector, expected) =>
  holds(`${selector} of ${uid}`, async () => assert.deepEqual((await page.locator(selector).allTextContents()).sort(), expected));
const reads = ({ page, uid }, expected) =>
  holds(`${uid} reads`, async () => assert.deepEqual(await page.locator('#messages span').allTextContents(), expected));

async function submit({ page }, label, text) {
  await page.getByRole('textbox', { name: label }).fill(text);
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
  const lines = [];
  for (const text of ['see you in 北京', 'a mistake']) {
    await submit(ann, 'Message', text);
    lines.push(`ann: ${text}`);
    await reads(ann, lines);
  }
  await ann.page.evaluate(async (bob) => (await import('/app.js')).client.send(bob, { type: 1, content: '北京 in private' }), direct('bob'));
  await shows(ann, '#chats li', ['bob (0)', 'team (0)']);
  await logIn(bob);
  await shows(bob, '#chats li', ['ann (1)', 'team (2)']);
  await reads(bob, lines);
  await click(bob, 'ann', 'ann');
  await reads(bob, ['ann: 北京 in private']);
  await click(bob, 'team', 'team');
  await reads(bob, lines);
  say('held: conversations and history');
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
  await person.page.locator('#chats').getByRole('button', { name }).dispatchEvent('click');
  await holds(`the start of ${name}`, async () => assert.ok(await person.page.locator('#older').evaluate((older) => (older.click(), older.disabled))));
  await reads(person, expected);
}

async function offline(ann, bob) {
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
  await reads(bob, before);
  await shows(bob, '#chats li', ['ann (1)', 'team (1)', ...groups.map((name) => `${name} (2)`)].sort());

  await bob.page.context().setOffline(true);
  await shows(bob, '#status', ['offline']);
  for (const text of ['queued 1', 'queued 2']) await submit(bob, 'Message', text);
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
  await holds('the new chats are listed', async () => {
    const listed = (await insist('/conversation/sync', { uid: 'bob', msg_count: 1 })).map((chat) => chat.channel_id);
    assert.ok(listed.includes('cat') && listed.includes('joined'));
  });
  await reads(bob, [...before, 'bob: queued 1 [sending]', 'bob: queued 2 [sending]']);

  await bob.page.context().setOffline(false);
  const byAnn = (texts) => texts.map((text) => `ann: ${text}`);
  const team = (answer) => [...earlier, 'ann: new text [edited]', 'ann: (recalled)', '(deleted)', '(deleted)', 'ann: pin [pinned]', 'ann: react [👍 2]',
    'ann: undo', '(deleted)', 'bob: receipt [read by 1]', `ann: ${answer}`, '(deleted)', ...byAnn(missed), 'bob: queued 1', 'bob: queued 2'];
  await reads(bob, team('答案 is'));
  await append(' 42');
  const isExact = async () => {
    await shows(bob, '#chats li', [...CHATS, 'team (0)'].sort());
    await hasHistory(bob, 'busy', byAnn(['one', 'two', ...flood]));
    for (const name of ['cleared', 'trimmed']) await hasHistory(bob, name, ['ann: two']);
    await hasHistory(bob, 'joined', ['ann: welcome']);
    await hasHistory(bob, 'cat', ['cat: hello']);
    await hasHistory(bob, 'team', team('答案 is 42'));
  };
  await isExact();
  await reads(ann, team('答案 is 42').with(before.indexOf('ann: hide'), 'ann: hide'));
  say('held: the exact state after being offline through every change and a failover');

  await ask('start');
  await logIn(bob);
  await isExact();
  say('held: a new device shows the same');
}

async function removal(ann, bob) {
  const history = { ...TEAM, login_uid: 'ann', limit: 10 };
  const id = (await send('ann', TEAM, 'not by Bob')).message_idstr;
  assert.deepEqual(await attempt(bob, '/message/revoke', { ...TEAM, login_uid: 'ann', message_ids: [id] }), [403, 'forbidden']);
  const body = JSON.stringify({ ...TEAM, subscribers: ['bob'] });
  const remove = (headers) => fetch(`${api}/channel/subscriber_remove`, { method: 'POST', headers, body });
  assert.equal((await remove({})).status, 401);
  assert.equal((await remove({ token: process.env.WK_MANAGERTOKEN })).status, 200);
  // nginx passes consecutive requests to different nodes.
  for (let node = 0; node < 3; node += 1) assert.deepEqual(await attempt(bob, '/channel/messagesync', history), [403, 'forbidden']);
  assert.equal((await attempt(ann, '/channel/messagesync', history))[0], 200);

  await bob.page.reload();
  await shows(bob, '#chats li', CHATS);
  await reads(bob, []);
  await finds(bob, '北京', ['ann: 北京 in private']);
  say('held: a removed member is denied');
}

async function main(browser, people) {
  await startBackend();
  people.push(await Person.come(browser, 'ann'), await Person.come(browser, 'bob'));
  const [ann, bob] = people;
  await sync(ann, bob);
  await change(ann, bob);
  await likeAndRead(ann, bob);
  await offline(ann, bob);
  for (const person of people) await shows(person, '#status, #error', ['', 'online']);
  await removal(ann, bob);
  const hosts = [app, clientApi, ws].map((url) => new URL(url).host);
  for (const person of people) assert.deepEqual([...person.hosts].sort(), hosts.sort());
  say('held: the page never calls the API port');
}

run(main);
