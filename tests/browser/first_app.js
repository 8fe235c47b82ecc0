// Runs the code of docs/develop/first-app.md, changing only its ports; see README.md here.
'use strict';
const assert = require('node:assert/strict');
const { spawn } = require('node:child_process');
const { once } = require('node:events');
const fs = require('node:fs');
const path = require('node:path');
const { holds, Person, run, say } = require('./person.js');

const { JINDOU_API: api, JINDOU_CLIENT_API: clientApi, JINDOU_WS: ws, JINDOU_DEMO: app, JINDOU_FOLDER: folder, JINDOU_MANUAL: manual } = process.env;
const TEAM = { channel_id: 'team', channel_type: 2 };

/** Saves the manual's three files and starts its backend. */
async function startBackend() {
  const ports = { 3000: app, 5001: api, 5002: clientApi, 5200: ws };
  const blocks = [...fs.readFileSync(manual, 'utf8').matchAll(/^```(?:js|html)\n(.*?)^```$/gms)].map(([, code]) => code);
  for (const name of ['backend.mjs', 'index.html', 'app.js']) {
    const code = blocks.find((block) => block.includes(`// ${name}\n`) || block.includes(`<!-- ${name} -->`));
    assert.ok(code, `the manual has no ${name}`);
    fs.writeFileSync(path.join(folder, name), code.replace(/\b(3000|5001|5002|5200)\b/g, (port) => new URL(ports[port]).port));
  }
  fs.symlinkSync(path.resolve('node_modules'), path.join(folder, 'node_modules'));
  const backend = spawn(process.execPath, ['backend.mjs'], { cwd: folder, stdio: ['ignore', 'pipe', 'inherit'] });
  process.on('exit', () => backend.kill());
  await Promise.race([once(backend.stdout, 'data'), once(backend, 'exit')]);
  assert.equal(backend.exitCode, null, 'the backend has exited');
  for (const target of ['//', '/login?uid=ann']) assert.equal((await fetch(app + target)).status, 404);
}

async function logIn({ page, uid }) {
  await page.goto(`${app}/?uid=${uid}`);
  await page.locator('#notice').getByText('online').waitFor();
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
const attempt = ({ page }, route, body) => page.evaluate(async ([url, json]) => {
  const { uid, token } = wk.WKSDK.shared().config;
  const headers = { Authorization: `Bearer ${token}`, 'X-WK-Uid': uid, 'X-WK-Device-Flag': '1' };
  const reply = await fetch(url, { method: 'POST', headers, body: json });
  return [reply.status, (await reply.json()).code];
}, [clientApi + route, JSON.stringify(body)]);

async function sync(ann, bob) {
  await logIn(ann);
  const lines = [];
  for (const text of ['see you in 北京', 'a mistake']) {
    await submit(ann, 'Message', text);
    lines.push(`ann: ${text}`);
    await reads(ann, lines);
  }
  await ann.page.evaluate(() => new Promise((acknowledged) => {
    const { chatManager } = wk.WKSDK.shared();
    chatManager.addMessageStatusListener(() => acknowledged());
    chatManager.send(new wk.MessageText('北京 in private'), new wk.Channel('bob', 1));
  }));
  await logIn(bob);
  await shows(bob, '#chats li', ['ann', 'team']);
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
  for (const person of [ann, bob]) await reads(person, ['ann: meet in 北京 at <b>noon</b>', 'ann: (recalled)']);
  say('held: an edit and a recall');

  await finds(bob, '北京', ['ann: 北京 in private', 'team: meet in 北京 at <b>noon</b>']);
  await finds(bob, 'mistake', ['No matches']);
  say('held: search');

  // JavaScript cannot convert this object to a string.
  await ann.page.evaluate(() => wk.WKSDK.shared().chatManager.send(new wk.MessageText({ toString: 0 }), new wk.Channel('team', 2)).then(() => undefined));
  await reads(bob, ['ann: meet in 北京 at <b>noon</b>', 'ann: (recalled)', 'ann: ']);
}

async function removal(ann, bob) {
  const history = { ...TEAM, login_uid: 'ann', limit: 10 };
  const id = await bob.page.evaluate(async () => {
    const [first] = await wk.WKSDK.shared().chatManager.syncMessages(new wk.Channel('team', 2), new wk.SyncOptions());
    return first.messageID;
  });
  assert.deepEqual(await attempt(bob, '/message/revoke', { ...TEAM, login_uid: 'ann', message_ids: [id] }), [403, 'forbidden']);
  const body = JSON.stringify({ ...TEAM, subscribers: ['bob'] });
  const remove = (headers) => fetch(`${api}/channel/subscriber_remove`, { method: 'POST', headers, body });
  assert.equal((await remove({})).status, 401);
  assert.equal((await remove({ token: process.env.WK_MANAGERTOKEN })).status, 200);
  // nginx passes consecutive requests to different nodes.
  for (let node = 0; node < 3; node += 1) assert.deepEqual(await attempt(bob, '/channel/messagesync', history), [403, 'forbidden']);
  assert.equal((await attempt(ann, '/channel/messagesync', history))[0], 200);

  await bob.page.reload();
  await shows(bob, '#notice', ['forbidden']);
  await shows(bob, '#chats li', ['ann']);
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
  for (const person of people) await shows(person, '#notice', ['online']);
  await removal(ann, bob);
  const hosts = [app, clientApi, ws].map((url) => new URL(url).host);
  for (const person of people) assert.deepEqual([...person.hosts].sort(), hosts.sort());
  say('held: the page never calls the API port');
}

run(main);
