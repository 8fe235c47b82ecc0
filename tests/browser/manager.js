// An operator's actions in the manager of a cluster; see README.md here.
'use strict';
const assert = require('node:assert/strict');
const { agree, come, logIn, post, run, say } = require('./operators');

const { JINDOU_API: api, JINDOU_MANAGER: manager, JINDOU_DYING: dying } = process.env;
const MEMBERS = 20_000;
/** How many of them one call adds: each answers in time on a busy machine. */
const MEMBERS_AT_ONCE = 2_000;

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
  await agree(page, 'Allow ann to send to town', 'The channel will accept messages again, unless it is disbanded.');
  await page.getByRole('heading', { name: 'ann can send to town.' }).waitFor();
  await page.goto(`${manager}/web/why?uid=ann&channel_id=twon&channel_type=2`);
  await page.getByRole('heading', { name: 'The channel does not exist.' }).waitFor();
  assert.equal(await page.getByRole('button', { name: 'Fix …' }).count(), 0);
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
  await agree(page, 'Erase user writer', 'All their messages will be deleted for everyone.', 'Started');
  await page.getByRole('link', { name: 'Audit log' }).click();
  await page.getByText('started the erasure of a user: writer').waitFor();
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
  await removal.getByText(`on node ${dying} are dropped.`).waitFor();
  await removal.getByText('Replicas per slot fall from 3 to 2.').waitFor();
  await removal.getByText('The cluster then tolerates no node failure.').waitFor();
  assert.doesNotMatch(await removal.innerText(), /replicas move/);
  await removal.getByRole('button', { name: 'Cancel' }).click();
  await panel.getByRole('button', { name: 'Drain …' }).click();
  await agree(page, `Drain node ${dying}`, `Node ${dying} will lead no slots and can then be stopped.`, 'Started');
  await panel.getByText('leads 0 of').waitFor();
  await page.getByRole('link', { name: 'Overview' }).click();
  await page.getByText(`Node ${dying} is drained`).waitFor();
  await page.getByRole('row').filter({ hasText: dying }).getByText('drained').waitFor();
  await page.goBack();
  await panel.getByRole('button', { name: 'Resume …' }).click();
  await agree(page, `Resume node ${dying}`, `rebalanced to include node ${dying}`);
  await panel.getByText(/leads [1-9]\d* of/).waitFor();
  say('held: an operator drains a node, and lets it lead again');
}

async function main(browser, people) {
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
  await page.getByRole('status').getByText('Started:').waitFor();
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
  await erasureFinishes(page);
  for (const person of people) {
    assert.deepEqual(person.complaints, []);
    assert.deepEqual([...person.hosts], [new URL(manager).host]);
  }
}

run(main);
