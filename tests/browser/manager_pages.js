// What the manager shows to a guest, on a phone and while a node is down; see README.md here.
'use strict';
const assert = require('node:assert/strict');
const { execFileSync } = require('node:child_process');
const readline = require('node:readline');
const monitoring = require('./monitoring');
const { come, logIn, post, run, say } = require('./operators');

const { JINDOU_API: api, JINDOU_MANAGER: manager, JINDOU_DYING: dying, JINDOU_BINARY: binary } = process.env;
/** v2's addresses, and ours. */
const PAGES = [
  '/', '/why', '/audit',
  '/cluster/nodes', '/cluster/slots', '/cluster/channels', '/cluster/storage', '/cluster/backups', '/cluster/config', '/cluster/log',
  '/data/connection', '/data/user', '/data/device', '/data/message', '/data/channel', '/data/room', '/data/room?open=show', '/data/conversation', '/data/tag', '/data/plugin', '/data/ai',
  '/monitor/app', '/monitor/system', '/monitor/cluster', '/monitor/trace', '/monitor/logs', '/monitor/tester',
];
const answers = readline.createInterface({ input: process.stdin })[Symbol.asyncIterator]();

/** No page makes a request that guests are denied, and the restricted ones name the command. */
async function guestIsLimited(page) {
  const denied = [];
  page.on('response', (response) => response.status() === 403 && denied.push(response.url()));
  const open = ['/', '/cluster/nodes', '/cluster/slots', '/monitor/app', '/monitor/system', '/monitor/cluster'];
  for (const address of PAGES) {
    await page.goto(`${manager}/web${address}`);
    await page.getByRole('heading', { level: 1 }).first().waitFor({ state: 'attached' });
    if (address === '/' || !open.includes(address)) await page.getByText('jindou manager login').waitFor();
    else await page.getByRole('row').or(page.getByRole('figure')).nth(1).waitFor();
    assert.doesNotMatch(await page.locator('body').innerText(), /town|citizen|undefined|NaN/, address);
    assert.equal(await page.getByRole('alert').count(), 0, address);
  }
  assert.deepEqual(denied, []);
  say('held: a guest sees the cluster, and the command instead of any data');
}

/** The link comes from another node than the one that serves the page. */
async function linkOpensMessages(page) {
  const { data: nodes } = await (await fetch(`${api}/cluster/nodes`)).json();
  const other = nodes.find(({ id }) => String(id) === dying).api_server_addr;
  const { hash } = new URL(execFileSync(binary, ['manager', 'login', '--server', other], { encoding: 'utf8' }));
  await page.goto(`${manager}/web/${hash}x`);
  await page.getByRole('alert').getByText('The link is invalid or has expired.').waitFor();
  await page.goto(`${manager}/web/${hash}`);
  await page.getByRole('navigation').getByText('local-operator').waitFor();
  assert.equal(page.url(), `${manager}/web/`);
  await page.getByRole('link', { name: 'Messages', exact: true }).click();
  await page.getByText('<img src=x onerror="document.title=1">').waitFor();
  say('held: a link turns the guest into an administrator');
}

async function main(browser, people) {
  // A link to a view leads there through the log-in.
  const guest = await come(browser, people);
  await guest.page.goto(`${manager}/web/cluster/slots?open=3`);
  await guest.page.getByLabel('User').fill('guest');
  await guest.page.getByLabel('Password').fill('wrong');
  await guest.page.getByRole('button', { name: 'Log in' }).click();
  await guest.page.getByText('Invalid username or password.').waitFor();
  await guest.page.getByLabel('Password').fill('guest');
  await guest.page.route('**/manager/login', (route) => route.fulfill({ status: 400, json: { msg: '没有配置jwt.secret' } }), { times: 1 });
  await guest.page.getByRole('button', { name: 'Log in' }).click();
  await guest.page.getByText('The node cannot get the key that signs logins.').waitFor();
  await guest.page.getByRole('button', { name: 'Log in' }).click();
  const panel = guest.page.getByRole('complementary');
  await panel.getByRole('heading', { name: 'Slot 3' }).waitFor();
  say('held: a guest logs in and is where the link led');

  const move = panel.getByRole('button', { name: 'Move …' });
  await move.getByText('requires permission slotMigrate:w').waitFor();
  assert.ok(await move.isDisabled());
  assert.ok(await panel.getByRole('button', { name: 'Elect new leader …' }).isDisabled());
  say('held: a guest cannot act, and is told which right is missing');

  const { page } = await come(browser, people);
  await logIn(page, 'op');
  await post('/channel', { channel_id: 'town', channel_type: 2, subscribers: ['ann', 'citizen-00001'] });
  await post('/user/token', { uid: 'citizen-00001', token: 'secret', device_flag: 1 });
  await post('/room', { channel_id: 'show' });
  const payload = Buffer.from(JSON.stringify({ type: 1, content: '<img src=x onerror="document.title=1">' })).toString('base64');
  await post('/message/send', { header: {}, from_uid: 'ann', channel_id: 'town', channel_type: 2, payload });
  await page.goto(`${manager}/web/data/message?channel_id=town&channel_type=2`);
  await page.getByText('<img src=x onerror="document.title=1">').waitFor();
  say('held: what users write stays text');
  await guestIsLimited(guest.page);
  await linkOpensMessages(guest.page);

  // An answer about one user never stands under another's name, however long the next one takes.
  await page.goto(`${manager}/web/why?uid=eve&channel_id=town&channel_type=2`);
  await page.getByRole('heading', { name: 'The user is not a member of the channel.' }).waitFor();
  const mend = page.getByRole('button', { name: 'Fix' });
  assert.equal(await mend.count(), 1);
  await page.route('**/manager/why*', () => undefined);
  await page.getByLabel('User', { exact: true }).fill('citizen-00001');
  await page.getByLabel('User', { exact: true }).press('Enter');
  await page.waitForURL(/uid=citizen-00001/);
  assert.equal(await mend.count(), 0);
  say('held: answers are about what was asked, and say what they lack');

  // Each page in Chinese, on a phone, in the dark: nothing breaks, and nothing is wider than the screen.
  const phone = await come(browser, people, { locale: 'zh-CN', colorScheme: 'dark', viewport: { width: 360, height: 740 } });
  await phone.page.goto(`${manager}/web/login`);
  for (const name of ['username', 'password']) await phone.page.locator(`[name="${name}"]`).fill('reader');
  await phone.page.getByRole('button', { name: '登录' }).click();
  await phone.page.getByRole('button', { name: '菜单' }).click();
  await phone.page.getByRole('link', { name: '槽位' }).click();
  await phone.page.getByRole('heading', { name: '槽位', level: 1 }).waitFor();
  for (const address of PAGES) {
    await phone.page.goto(`${manager}/web${address}`);
    const title = phone.page.getByRole('heading', { level: 1 }).first();
    await title.waitFor({ state: 'attached' });
    const seen = await phone.page.evaluate(() => ({ width: document.documentElement.scrollWidth, text: document.body.innerText }));
    assert.equal(seen.width, 360, `${address} is too wide`);
    assert.doesNotMatch(seen.text, /\[object Object\]|undefined|NaN/, address);
    assert.notEqual(await title.textContent(), '没有这个页面', address);
  }
  say('held: every page on a phone');
  await monitoring.errorsAreTranslated(page, phone.page);
  await monitoring.partialResults(page);
  await monitoring.overviewFollowsTheData(page);
  await monitoring.failedRequests(page);
  await monitoring.phoneKeepsTheEssentials(phone.page);
  await monitoring.timesAreLocal(page);
  await monitoring.differingSettings(page);
  await monitoring.settingsAndBackups(page);
  await monitoring.longIds(page, post);

  await page.goto(`${manager}/web/cluster/nodes`);
  const row = page.getByRole('row').filter({ hasText: dying });
  await row.getByText('online').waitFor();
  say('ask: kill');
  assert.equal((await answers.next()).value, 'done');
  await row.getByText('offline').waitFor();
  await page.getByRole('row').filter({ hasText: 'online' }).nth(1).waitFor();
  assert.equal(await page.getByRole('row').filter({ hasText: 'online' }).count(), 2);
  await page.getByRole('link', { name: 'Connections' }).click();
  await page.getByText('Results are incomplete.').waitFor();
  await page.getByRole('status').getByText(`Node ${dying}`).waitFor();
  // What could not be searched is not called missing.
  await page.goto(`${manager}/web/monitor/trace?client_msg_no=n1`);
  await page.getByRole('heading', { name: 'Not found, but the search was incomplete.' }).waitFor();
  await page.getByRole('status').getByText(`rejected sends of node ${dying}`).waitFor();
  await page.goto(`${manager}/web/cluster/slots`);
  await page.getByRole('row').filter({ hasText: 'degraded' }).getByText(`${dying} out of sync`).first().waitFor();
  // The first page knows less of it, and says so.
  await page.goto(`${manager}/web/`);
  await page.getByRole('heading', { name: new RegExp(`^Node ${dying} has been offline since `) }).waitFor();
  const figures = page.getByRole('region', { name: 'Now' });
  assert.match(await figures.getByRole('link', { name: 'Connections' }).innerText(), /\d/);
  assert.doesNotMatch(await page.locator('body').innerText(), /\[object Object\]|undefined|NaN/);
  // Pages about one node take one that answers.
  await page.goto(`${manager}/web/cluster/channels`);
  await page.getByText(/^Channels led by node \d+\./).filter({ hasNotText: `node ${dying}.` }).waitFor();
  assert.equal(await page.getByRole('alert').count(), 0);
  say('held: a node that is away is named, and the others stay');
  await monitoring.deadNode(page);

  for (const person of people) {
    assert.deepEqual(person.complaints, []);
    assert.deepEqual([...person.hosts], [new URL(manager).host]);
  }
  await page.getByRole('button', { name: 'Log out' }).click();
  await page.getByRole('button', { name: 'Log in' }).waitFor();
  await page.reload();
  await page.getByRole('button', { name: 'Log in' }).waitFor();
  say('held: no other host was reached; log out');
}

run(main);
