// Operators in front of the manager's pages of a cluster; see README.md here.
'use strict';
const assert = require('node:assert/strict');
const { execFileSync } = require('node:child_process');
const readline = require('node:readline');
const monitoring = require('./monitoring');
const { agree, come, logIn, run, say } = require('./operators');

const { JINDOU_API: api, JINDOU_MANAGER: manager, JINDOU_DYING: dying, JINDOU_BINARY: binary } = process.env;
const MEMBERS = 20_000;
/** How many of them one call adds: each answers in time on a busy machine. */
const MEMBERS_AT_ONCE = 2_000;
/** v2's addresses, and ours. */
const PAGES = [
  '/', '/why', '/audit',
  '/cluster/nodes', '/cluster/slots', '/cluster/channels', '/cluster/storage', '/cluster/backups', '/cluster/config', '/cluster/log',
  '/data/connection', '/data/user', '/data/device', '/data/message', '/data/channel', '/data/room', '/data/room?open=show', '/data/conversation', '/data/tag', '/data/plugin', '/data/ai',
  '/monitor/app', '/monitor/system', '/monitor/cluster', '/monitor/trace', '/monitor/logs', '/monitor/tester',
];
const answers = readline.createInterface({ input: process.stdin })[Symbol.asyncIterator]();

async function post(path, body) {
  const reply = await fetch(api + path, { method: 'POST', body: JSON.stringify(body) });
  const text = await reply.text();
  assert.equal(reply.status, 200, `${path}: ${text}`);
  return JSON.parse(text);
}

/** A slot of the node that leads most, so that the cluster has no reason to move it back. */
async function slotToMove(page) {
  for (;;) {
    const slots = await page.evaluate(async () => {
      const { token } = JSON.parse(localStorage.getItem('manager-login'));
      const reply = await fetch('/cluster/allslot', { headers: { Authorization: `Bearer ${token}` } });
      return (await reply.json()).data;
    });
    const leads = (id) => slots.filter((slot) => slot.leader_id === id).length;
    const nodes = [...new Set(slots.map((slot) => slot.leader_id))].sort((a, b) => leads(b) - leads(a));
    // While the shares differ by more, the cluster moves leaders itself. Up to four slots share a Raft group, and its leader.
    if (nodes.length === 3 && leads(nodes[0]) - leads(nodes[2]) <= 4) {
      return slots.find((slot) => slot.leader_id === nodes[0]);
    }
    await new Promise((wake) => setTimeout(wake, 200));
  }
}

/** Members come and go, also where there are thousands; a channel is banned, and opened by the page that says why. */
async function moderateChannel(page) {
  const panel = page.getByRole('complementary');
  const last = `citizen-${MEMBERS - 1}`;
  await panel.getByLabel(`Select ${last}`).check();
  await panel.getByRole('button', { name: 'Remove 1 …' }).click();
  await agree(page, `Members of town: remove ${last}`, 'will no longer receive or send');
  await panel.getByLabel('Users to add to: Members').fill('ann\nbob, Zoë of Ghent');
  await panel.getByRole('button', { name: 'Add …' }).first().click();
  await agree(page, 'Members of town: add ann, bob, Zoë of Ghent', 'will receive new messages');
  await panel.getByLabel(`Search ${(MEMBERS + 2).toLocaleString('en-GB')} users`).fill('Zoë');
  await panel.getByRole('link', { name: 'Zoë of Ghent' }).waitFor();
  await panel.getByLabel('Users to add to: Deny list').fill('bob');
  await panel.getByRole('button', { name: 'Add …' }).nth(1).click();
  await agree(page, 'Deny list of town: add bob', 'These users will be blocked from sending to this channel.');
  await panel.getByLabel('Select bob').waitFor();
  say('held: an operator changes members and the deny list');

  await panel.getByRole('button', { name: 'Ban …', exact: true }).click();
  await agree(page, 'Ban town', 'All sends will be rejected');
  await panel.getByRole('button', { name: 'Unban …' }).waitFor();
  await page.goto(`${manager}/web/why?uid=ann&channel_id=town&channel_type=2`);
  await page.getByRole('heading', { name: 'The channel is banned.' }).waitFor();
  await page.getByRole('button', { name: 'Fix …' }).click();
  await agree(page, 'Allow ann to send to town', 'The channel will accept messages again.');
  await page.getByRole('heading', { name: 'ann can send to town.' }).waitFor();
  say('held: an operator bans a channel, and finds out why nobody can send');
}

async function moderateUser(page) {
  const panel = page.getByRole('complementary');
  await page.goto(`${manager}/web/data/user?open=ann`);
  await panel.getByRole('button', { name: 'Ban …', exact: true }).click();
  await agree(page, 'Ban ann from logging in', 'New logins will be rejected.');
  await panel.getByRole('button', { name: 'Mute …' }).click();
  await agree(page, 'Mute ann', 'The user will be unable to send messages');
  await panel.getByRole('button', { name: 'Log out devices …' }).click();
  await agree(page, 'Log out all devices of ann', 'All connections of the user will be closed');
  await panel.getByRole('button', { name: 'Unmute …' }).click();
  await agree(page, 'Unmute ann', 'The user will be able to send messages again.');
  await panel.getByRole('button', { name: 'Unban …' }).click();
  await agree(page, 'Allow ann to log in', 'The user will be able to log in again.');
  await panel.getByRole('button', { name: 'Ban …', exact: true }).waitFor();
  // What is written for one list outlives an act on another.
  await panel.getByLabel('Users to add to: Deny list').fill('bob');
  await panel.getByLabel('Users to add to: Allow list').fill('eve, Zoë of Ghent');
  await panel.getByRole('button', { name: 'Add …' }).nth(1).click();
  await agree(page, 'Allow list of ann: add eve, Zoë of Ghent', 'Applies only if whitelistOffOfPerson is false');
  await panel.getByLabel('Select eve').waitFor();
  await panel.getByLabel('Users to add to: Allow list').and(panel.locator(':placeholder-shown')).waitFor();
  assert.equal(await panel.getByLabel('Users to add to: Deny list').inputValue(), 'bob');
  await page.goto(`${manager}/web/audit`);
  await page.getByText('2 users: eve, Zoë of Ghent').waitFor();
  await page.getByText(/\bmuted a user: ann/).waitFor();
  await page.getByText(/\bbanned a channel: Channel town \(2\)/).waitFor();
  say('held: an operator keeps a user out and quiet, and the list of changes says so');
}

/** Joins a room over JSON-RPC, from a page of its own. */
async function joinRoom(browser, uid, channelId) {
  const { ws_addr: address } = await (await fetch(`${api}/route?uid=${uid}`)).json();
  await post('/user/token', { uid, token: uid, device_flag: 1 });
  const page = await browser.newPage();
  await page.goto(`${api}/health`);
  const reply = await page.evaluate(({ address, uid, channelId }) => new Promise((resolve, reject) => {
    const socket = (globalThis.socket = new WebSocket(address));
    const call = (method, params) => socket.send(JSON.stringify({ jsonrpc: '2.0', id: method, method, params }));
    socket.onclose = () => reject(new Error('connection closed'));
    socket.onopen = () => call('connect', { uid, token: uid, deviceFlag: 1 });
    socket.onmessage = ({ data }) => {
      const response = JSON.parse(data);
      if (response.error || response.id === 'subscribe') resolve(response);
      else if (response.id === 'connect') call('subscribe', { subNo: '1', channelId, channelType: 9 });
    };
  }), { address, uid, channelId });
  assert.equal(reply.result?.reasonCode, 1, JSON.stringify(reply));
  return page;
}

async function moderateRoom(browser, page) {
  const panel = page.getByRole('complementary');
  const fact = (name, value) => panel.locator('.facts div').filter({ hasText: new RegExp(`^${name}${value}$`) }).waitFor();
  const save = async () => {
    await panel.getByRole('button', { name: 'Save …' }).click();
    await agree(page, 'Update room show', 'The settings apply immediately.');
  };
  await page.getByRole('link', { name: 'Rooms' }).click();
  await page.getByLabel('Room ID').fill('show');
  await page.getByLabel('Room ID').press('Enter');
  await panel.getByText('This room does not exist yet.').waitFor();
  await panel.getByLabel('Backlog').fill('51');
  await panel.getByRole('button', { name: 'Create …' }).click();
  await page.getByRole('dialog').getByText('backlog must be 0 to 50').waitFor();
  await page.getByRole('button', { name: 'Cancel' }).click();
  await panel.getByLabel('Backlog').fill('10');
  await panel.getByRole('button', { name: 'Create …' }).click();
  await agree(page, 'Create room show', 'The settings apply immediately.');

  const viewer = await joinRoom(browser, 'fan', 'show');
  await page.getByRole('region', { name: 'Rooms' }).getByRole('row', { name: 'show 1' }).waitFor();
  await fact('Viewers', 1);

  // Saving keeps a concurrent change to another field.
  const secret = 'a secret of the show';
  await panel.getByLabel('Mute all viewers').check();
  await panel.getByLabel('New secret').fill(secret);
  await post('/room', { channel_id: 'show', rate: 30 });
  await save();
  await fact('Ticket required', 'yes');
  const room = await (await fetch(`${api}/room?channel_id=show`)).json();
  assert.deepEqual(room, { channel_id: 'show', rate: 30, slow_mode: 0, muted: 1, backlog: 10, viewers: 1 });
  await panel.getByLabel('Remove the secret').check();
  await save();
  await fact('Ticket required', 'no');

  await panel.getByLabel('Users to kick').fill('fan, troll');
  await panel.getByRole('button', { name: 'Kick out …' }).click();
  await agree(page, 'Kick fan, troll from room show', 'unable to rejoin for 10 min');
  await fact('Barred users', 2);
  await page.getByText('No room has viewers.').waitFor();
  await viewer.close();
  await post('/channel/delete', { channel_id: 'show', channel_type: 9 });
  await fact('State', 'closed');

  await page.getByRole('link', { name: 'Audit log' }).click();
  await page.getByText('10 min, 2 users: fan, troll').waitFor();
  await page.getByText('muted 1, secret set').waitFor();
  assert.ok(!(await page.content()).includes(secret));
}

async function changedMessages(page) {
  const channel = { channel_id: 'notes', channel_type: 2, login_uid: 'writer' };
  const payload = (content) => Buffer.from(JSON.stringify({ type: 1, content })).toString('base64');
  await post('/channel', { ...channel, subscribers: ['writer'] });
  for (const text of ['first', 'second', 'third']) await post('/message/send', { ...channel, from_uid: 'writer', payload: payload(text) });
  const ids = (await post('/channel/messagesync', { ...channel, limit: 3 })).messages.map((one) => one.message_idstr);
  const expected = { expected_version: '0', expected_content_epoch: '0' };
  await post('/message/update', { ...channel, message_id: ids[0], payload: payload('corrected'), request_id: 'r', ...expected });
  await post('/message/revoke', { ...channel, message_ids: [ids[1]] });
  await page.goto(`${manager}/web/data/message?channel_id=notes&channel_type=2`);
  for (const name of ['edited corrected', 'recalled', 'third']) await page.getByRole('cell', { name, exact: true }).waitFor();
  say('held: changed messages are marked');
}

async function retention(page) {
  const save = page.getByRole('button', { name: 'Preview and save …' });
  await page.getByRole('link', { name: 'Storage' }).click();
  await page.getByRole('region', { name: 'Disk' }).getByText('measuring').nth(2).waitFor();
  await page.getByLabel('Maximum count').fill('-1');
  await page.getByText('Enter whole numbers').waitFor();
  assert.ok(await save.isDisabled());
  await page.getByLabel('Maximum count').fill('1');
  // On a busy machine, a preview may reach its time limit.
  let preview;
  do {
    await save.click();
    preview = await page.getByRole('dialog').filter({ hasText: 'Messages to delete now' }).textContent();
    await page.getByRole('button', { name: 'Cancel' }).click();
  } while (preview.includes('at least 0'));
  assert.match(preview, /The largest:notes 2/);
  await page.getByLabel('Maximum count').fill('');
  await page.getByLabel('Maximum age').fill('30');
  await save.click();
  await agree(page, 'Set the retention policy of the cluster', /Messages to delete now: (at least )?0/);

  await page.goto(`${manager}/web/data/channel?open=2/notes`);
  const inherited = page.getByText('Messages are kept for 30 d. Inherited from the cluster.');
  await inherited.waitFor();
  await page.getByLabel('Maximum count').fill('2');
  await save.click();
  await agree(page, 'Set the retention policy of notes', 'Messages to delete now: 1');
  await page.getByRole('button', { name: 'Use the cluster policy …' }).click();
  await agree(page, 'Apply the cluster policy to notes', 'Messages to delete now: 0');
  await inherited.waitFor();
  say('held: retention policies are previewed and saved');
}

/** The erasure runs during the following steps. */
async function startErasure(page) {
  await page.goto(`${manager}/web/data/user?open=writer`);
  await page.getByRole('button', { name: 'Erase …' }).click();
  await page.getByLabel('Type writer to confirm').fill('write');
  assert.ok(await page.getByRole('button', { name: 'Erase', exact: true }).isDisabled());
  await page.getByLabel('Type writer to confirm').fill('writer');
  await agree(page, 'Erase user writer', 'All their messages will be deleted for everyone.');
  await page.getByRole('link', { name: 'Audit log' }).click();
  await page.getByText('erased a user: writer').waitFor();
  await page.getByText('set the retention policy: the cluster').waitFor();
}

async function erasureFinishes(page) {
  await page.goto(`${manager}/web/cluster/storage`);
  await page.getByRole('region', { name: 'User erasures' }).getByRole('row', { name: /writer.*erased/ }).waitFor();
  await page.goto(`${manager}/web/data/message?channel_id=notes&channel_type=2`);
  await page.getByRole('cell', { name: 'deleted', exact: true }).first().waitFor();
  say('held: a user is erased after confirmation');
}

/** A node that is to be stopped leads nothing until somebody wants it. */
async function drain(page) {
  const panel = page.getByRole('complementary');
  await page.goto(`${manager}/web/cluster/nodes?open=${dying}`);
  await panel.getByRole('button', { name: 'Remove …' }).click();
  const removal = page.getByRole('dialog', { name: `Remove node ${dying}` });
  await removal.getByText(`slot replicas move from node ${dying} to`).waitFor();
  assert.equal(await removal.getByRole('listitem').count(), 2);
  await removal.getByRole('button', { name: 'Cancel' }).click();
  await panel.getByRole('button', { name: 'Drain …' }).click();
  await agree(page, `Drain node ${dying}`, `Node ${dying} will lead no slots and can then be stopped.`);
  await panel.getByText('leads 0 of').waitFor();
  await panel.getByRole('button', { name: 'Resume …' }).click();
  await agree(page, `Resume node ${dying}`, `rebalanced to include node ${dying}`);
  await panel.getByText(/leads [1-9]\d* of/).waitFor();
  say('held: an operator drains a node, and lets it lead again');
}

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
  const slot = await slotToMove(page);
  await page.goto(`${manager}/web/cluster/slots?open=${slot.id}`);
  const own = page.getByRole('complementary');
  // The page proposes a node as soon as it knows them, also when a link leads straight here.
  await own.getByLabel('To').locator('option').first().waitFor({ state: 'attached' });
  const to = await own.getByLabel('To').inputValue();
  await own.getByRole('button', { name: 'Move …' }).click();
  const dialog = page.getByRole('dialog', { name: `Move slot ${slot.id} from node ${slot.leader_id} to node ${to}` });
  await dialog.getByRole('button', { name: 'Move', exact: true }).click();
  await page.getByRole('status').getByText('Done:').waitFor();
  await own.locator('dd').first().getByText(to).waitFor();
  say('held: an operator moves a slot');

  const citizens = Array.from({ length: MEMBERS }, (_, n) => `citizen-${String(n).padStart(5, '0')}`);
  await post('/channel', { channel_id: 'town', channel_type: 2 });
  for (let first = 0; first < MEMBERS; first += MEMBERS_AT_ONCE) {
    await post('/channel/subscriber_add', { channel_id: 'town', channel_type: 2, subscribers: citizens.slice(first, first + MEMBERS_AT_ONCE) });
  }
  await page.goto(`${manager}/web/data/channel?open=2/town`);
  const members = page.getByRole('region', { name: 'Members' });
  await members.getByText('citizen-00000').waitFor();
  await members.evaluate((element) => (element.scrollTop = element.scrollHeight));
  await members.getByText(`citizen-${MEMBERS - 1}`).waitFor();
  assert.ok((await members.getByRole('row').count()) < 100);
  say('held: a long list scrolls');

  const reader = await come(browser, people);
  await logIn(reader.page, 'reader', '/data/channel?open=2/town');
  const ban = reader.page.getByRole('complementary').getByRole('button', { name: 'Ban …' });
  await ban.getByText('requires permission channelChange:w').waitFor();
  assert.ok(await ban.isDisabled());
  await moderateChannel(page);
  await moderateUser(page);
  await moderateRoom(browser, page);
  await changedMessages(page);
  await retention(page);
  await startErasure(page);
  await drain(page);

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
  // And what could not be searched is not called missing.
  await page.route('**/manager/message*', (route) => route.fulfill({ json: { found: [], errors: ['slot 3: server is busy'] } }));
  await page.goto(`${manager}/web/monitor/trace?client_msg_no=n1`);
  await page.getByText('slot 3: server is busy').waitFor();
  await page.getByRole('heading', { name: 'Not found, but the search was incomplete.' }).waitFor();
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
  await monitoring.settingsAndBackups(page);
  await monitoring.longIds(page, post);
  await erasureFinishes(page);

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
