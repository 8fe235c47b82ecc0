// Stages each outcome of the message trace on three nodes, and reads its sentence in the manager and the CLI; see README.md here.
'use strict';
const assert = require('node:assert/strict');
const { execFileSync } = require('node:child_process');
const { randomUUID } = require('node:crypto');
const { come, post, run, say } = require('./operators.js');
const { holds, payload } = require('./person.js');

const { JINDOU_API: api, JINDOU_MANAGER: manager, JINDOU_BINARY: binary } = process.env;
/** The WebSocket addresses of the nodes. */
const NODES = process.env.JINDOU_WS.split(' ');
const [APP, WEB] = [0, 1];
const MEMBERS = 20_000;
const group = { channel_id: 'town', channel_type: 2 };
const directTo = (uid) => ({ channel_id: uid, channel_type: 1 });

/** A JSON-RPC session. */
class Session {
  static async open(uid, deviceFlag, node) {
    const session = new Session();
    session.socket = new WebSocket(NODES[node]);
    await new Promise((resolve) => session.socket.addEventListener('open', resolve));
    const { result } = await session.call('connect', { uid, token: 'secret', deviceId: randomUUID(), deviceFlag });
    assert.equal(result?.reasonCode, 1);
    return Object.assign(session, { uid, deviceFlag });
  }

  call(method, params) {
    const id = randomUUID();
    this.socket.send(JSON.stringify({ jsonrpc: '2.0', id, method, params }));
    return new Promise((resolve) => this.socket.addEventListener('message', ({ data }) => JSON.parse(data).id === id && resolve(JSON.parse(data))));
  }

  async close() {
    this.socket.close();
    await holds('the server has seen the close', async () => {
      const sessions = await post('/user/onlinestatus', [this.uid]);
      assert.ok(!sessions.some(({ device_flag }) => device_flag === this.deviceFlag));
    });
  }
}

/** A timestamp has only seconds, so the trace orders events within one second as unknown. */
function nextSecond() {
  const due = (Math.floor(Date.now() / 1000) + 1) * 1000;
  return holds('the next second', () => assert.ok(Date.now() > due));
}

/** The expected answers: the search, then the outcome, the sentence in both languages, and some English evidence. */
const cases = [];
const expect = (search, outcome, english, chinese, evidence) => cases.push({ search, outcome, english, chinese, evidence });

/** Stores a message from Ann, and returns the search for it. */
async function send(to, text, extra = {}) {
  const { data } = await post('/message/send', { from_uid: 'ann', client_msg_no: text, payload: payload(text), ...to, ...extra });
  return { id: data.message_idstr, search: { from_uid: 'ann', channel_id: to.channel_id, client_msg_no: text } };
}

/** One chat of Ann with `uid`, as each of them names it. */
class Chat {
  constructor(uid, isGroup) {
    Object.assign(this, { uid, to: isGroup ? group : directTo(uid), own: isGroup ? group : directTo('ann'), prefix: isGroup ? 'group' : 'direct' });
  }

  async send(text, extra) {
    const { id, search } = await send(this.to, `${this.prefix} ${this.uid} ${text}`, extra);
    return { id, search: this.to === group ? { ...search, uid: this.uid } : search };
  }

  /** A request of the recipient. */
  act(path, body) {
    return post(path, { uid: this.uid, login_uid: this.uid, ...this.own, ...body });
  }
}

const chatsOf = (uid) => [new Chat(uid, false), new Chat(uid, true)];

async function stageConnections() {
  const first = await Session.open('bob', APP, 0);
  await first.close();
  await nextSecond();
  for (const chat of chatsOf('bob')) {
    expect((await chat.send('offline')).search, 'offline', 'bob was offline when the message was sent.', '消息发送时 bob 不在线。', /Connected on app from .*Nothing is pushed/s);
  }
  await nextSecond();
  const sessions = [await Session.open('bob', APP, 1), await Session.open('bob', WEB, 2)];
  await nextSecond();
  for (const chat of chatsOf('bob')) {
    const { search } = await chat.send('online');
    expect(search, 'connected', 'bob was connected when the message was sent, on: app, web.', '消息发送时 bob 在线，设备：App、Web。', /acknowledged the message is not stored/);
  }
  await nextSecond();
  for (const session of sessions) await session.close();
  for (const node of [2, 0]) await (await Session.open('bob', APP, node)).close();
  for (const chat of chatsOf('newcomer')) {
    const english = 'It is not known whether newcomer was connected when the message was sent.';
    expect((await chat.send('never')).search, 'unknown', english, '无法确定消息发送时 newcomer 是否在线。', /No earlier connection is recorded.*logger.traceOn/s);
  }
}

async function stageReads() {
  const ways = [
    ['cat', /read receipt for seq/, (chat, id) => chat.act('/message/readed', { message_ids: [id] })],
    ['dan', /read position of dan/, (chat) => chat.act('/conversations/clearUnread')],
    ['eve', /eve wrote in the chat afterwards/, (chat) => post('/message/send', { from_uid: 'eve', payload: payload('yes'), ...chat.own })],
  ];
  for (const [uid, evidence, read] of ways) {
    for (const chat of chatsOf(uid)) {
      const { id, search } = await chat.send('read');
      // Receipts are limited to groups of 2,000 members.
      if (uid === 'cat' && chat.to === group) continue;
      await read(chat, id);
      if (uid === 'eve') expect(search, 'read', 'eve has written in the chat since, which counts as reading the message.', 'eve 之后在这个会话中发过言，这算作已读这条消息。', evidence);
      else expect(search, 'read', `${uid} has read the message.`, `${uid} 已读这条消息。`, evidence);
    }
  }
}

/** Oli misses a message, and then asks for it. */
async function stageQuestion() {
  await (await Session.open('oli', APP, 0)).close();
  await nextSecond();
  for (const chat of chatsOf('oli')) {
    const { search } = await chat.send('missed');
    await post('/message/send', { from_uid: 'oli', payload: payload('did you send it?'), ...chat.own });
    const english = 'oli was offline when the message was sent, and has written since without marking it as read.';
    expect(search, 'unknown', english, '消息发送时 oli 不在线；之后发过言，但没有将它标为已读。', /oli wrote in the chat afterwards/);
  }
}

async function stageViews() {
  const ways = [
    ['fay', '/message/offset', () => ({ message_seq: 2 ** 32 - 1 }), 'hidden', 'The history of fay has been cleared, including this message.', 'fay 的历史消息已被清空，其中包括这条消息。', /floor of fay/],
    ['gus', '/message/delete', (id) => ({ message_ids: [id] }), 'hidden', 'gus has deleted the message for themselves.', 'gus 已为自己删除这条消息。', /stored at/],
    ['hal', '/conversations/delete', () => ({}), 'hidden', 'hal has deleted the chat, including this message.', 'hal 已删除这个会话，其中包括这条消息。', /deleted up to seq/],
    ['ivy', '/conversations/settings', () => ({ muted: true }), 'muted', 'ivy has muted the chat, and has not marked the message as read.', 'ivy 已将这个会话设为免打扰，且未将消息标为已读。', /muted is not stored/],
  ];
  for (const [uid, path, body, ...answer] of ways) {
    for (const chat of chatsOf(uid)) {
      const { id, search } = await chat.send('view');
      await chat.act(path, body(id));
      expect(search, ...answer);
    }
  }
}

async function stageRemovals() {
  for (const chat of chatsOf('jan')) {
    const [recalled, deleted, expired] = [await chat.send('recalled'), await chat.send('deleted'), await chat.send('expired', { expire: 1 })];
    await post('/message/revoke', { login_uid: 'ann', message_ids: [recalled.id], ...chat.to });
    await post('/message/delete', { login_uid: 'ann', message_ids: [deleted.id], for_all: 1, ...chat.to });
    await holds('the message has expired', async () => assert.equal((await trace(expired.search)).found[0].removal, 'expired'));
    expect(recalled.search, 'recalled', 'The message was recalled by ann.', '消息已被 ann 撤回。', /tombstone is from/);
    expect(deleted.search, 'deleted', 'The message was deleted for everyone.', '消息已对所有人删除。', /tombstone is from/);
    expect(expired.search, 'expired', 'The message has expired.', '消息已过期。', /which passed at/);
  }
}

/** The group's first message, and the only one of a direct chat. */
async function stageTrims() {
  const [direct, inGroup] = chatsOf('kim');
  const time = Math.floor(Date.now() / 1000) - 13 * 3600;
  for (const chat of [direct, inGroup]) {
    await chat.send('trimmed');
    await post('/messages/retention', { login_uid: 'ann', through_seq: 1, ...chat.to });
  }
  expect({ from_uid: 'ann', channel_id: 'kim' }, 'trimmed', 'All messages of this chat have been trimmed.', '这个会话的所有消息都已被裁剪。', /up to seq 1\./);
  expect({ from_uid: 'ann', channel_id: 'town', time }, 'trimmed', 'No message of that time remains. If it was stored, it has been trimmed.', '那个时间的消息已不存在。如果它曾被存储，那么它已被裁剪。', /oldest remaining message/);
  const lost = { from_uid: 'ann', channel_id: 'town', client_msg_no: 'group kim trimmed' };
  expect(lost, 'unknown', 'No stored message or recorded rejection matches. It may have been trimmed.', '没有匹配的已存储消息或拒绝记录。它可能已被裁剪。', /messages of town up to seq 1\./);
}

async function stageMembers() {
  await post('/channel/subscriber_remove', { subscribers: ['leo'], ...group });
  await nextSecond();
  const { search } = await send(group, 'members');
  await nextSecond();
  await post('/channel/subscriber_add', { subscribers: ['mia'], ...group });
  await post('/channel/subscriber_remove', { subscribers: ['ned'], ...group });
  expect({ ...search, uid: 'leo' }, 'not_member', 'leo had left before the message was sent.', 'leo 在消息发送之前已经退出。', /departure of leo/);
  expect({ ...search, uid: 'mia' }, 'not_member', 'mia last joined after the message was sent.', 'mia 最近一次加入是在消息发送之后。', /mia was added/);
  expect({ ...search, uid: 'ned' }, 'not_member', 'ned is no longer a member, and cannot read the message.', 'ned 已不是成员，无法读取这条消息。', /departure of ned/);
  expect({ ...search, uid: 'zed' }, 'not_member', 'zed is not a member, and no departure is recorded.', 'zed 不是成员，也没有退出记录。', /not on the member list/);
  expect({ ...search, uid: 'ann' }, 'sender', 'ann is the sender.', 'ann 是发送者。', /stored at/);
  const direct = (await send(directTo('leo'), 'parties')).search;
  expect({ ...direct, uid: 'zed' }, 'not_member', 'zed is not a party of this direct chat.', 'zed 不是这个单聊的参与者。', /stored at/);
}

async function stageRejections() {
  await post('/channel/blacklist_add', { uids: ['zed'], ...directTo('bob') });
  // Neither session is on the node whose manager is read.
  for (const [node, to, english, chinese] of [
    [0, directTo('bob'), 'the sender is on the deny list of the recipient or channel', '发送者在接收者或频道的黑名单中'],
    [2, group, 'the sender is not a member, or the channel does not exist', '发送者不是成员，或频道不存在'],
  ]) {
    const session = await Session.open('zed', APP, node);
    const client_msg_no = `to ${to.channel_id}`;
    await session.call('send', { channelId: to.channel_id, channelType: to.channel_type, clientMsgNo: client_msg_no, payload: payload('confidential') });
    await session.close();
    const search = { from_uid: 'zed', channel_id: to.channel_id, client_msg_no };
    expect(search, 'rejected', `The send was rejected: ${english}.`, `发送被拒绝：${chinese}。`, /reported reason [34] to the sender/);
  }
  await fetch(`${manager}/manager/why?uid=zed&channel_id=town&channel_type=2`, { headers: await credentials() });
  const { rejected } = await trace({ from_uid: 'zed' });
  assert.deepEqual(rejected.map(({ channel_type, reason }) => [channel_type, reason]), [[2, 3], [1, 4]], 'the send check is no send');
  assert.doesNotMatch(JSON.stringify(rejected), /payload|confidential/);
}

async function credentials(username = 'op') {
  const response = await fetch(`${manager}/manager/login`, { method: 'POST', body: JSON.stringify({ username, password: username }) });
  return { Authorization: `Bearer ${(await response.json()).token}` };
}

async function get(path, search) {
  const response = await fetch(`${api}${path}?${new URLSearchParams(search)}`);
  assert.equal(response.status, 200, await response.clone().text());
  return response.json();
}

const trace = (search) => get('/manager/message', search);

async function chatsAreFoundByAnyName() {
  for (const name of [{ channel_id: 'ann@bob' }, { channel_id: 'bob@ann' }, { channel_id: 'ann ↔ bob' }, { channel_id: 'bob', from_uid: 'ann' }]) {
    for (const type of [{}, { channel_type: 1 }]) {
      const search = { ...name, ...type };
      assert.equal((await trace(search)).found.length, 2, JSON.stringify(search));
      assert.equal((await get('/cluster/messages', search)).data.length, 2, JSON.stringify(search));
    }
  }
  assert.equal((await get('/cluster/messages', { channel_id: 'town', limit: 3 })).data.length, 3);
  for (const search of [{ channel_id: 'ann@bob' }, { channel_id: 'ann ↔ bob' }, { uid: 'bob' }]) {
    assert.deepEqual((await get('/cluster/channels', search)).data.map((row) => [row.channel_id, row.last_msg_seq]), [['bob@ann', 2]]);
  }
}

async function operator(browser, people, options) {
  const { page } = await come(browser, people, options);
  await page.goto(`${manager}/web/login`);
  for (const name of ['username', 'password']) await page.locator(`[name="${name}"]`).fill('op');
  await page.locator('[name="password"]').press('Enter');
  await page.waitForURL((url) => !url.pathname.endsWith('/login'));
  await page.goto(`${manager}/web/monitor/trace`);
  return page;
}

/** Navigates without loading the page again. */
async function show(page, search) {
  await page.evaluate((address) => {
    history.pushState(null, '', address);
    dispatchEvent(new PopStateEvent('popstate'));
  }, `/web/monitor/trace?${new URLSearchParams(search)}`);
}

async function reads(page, language) {
  for (const { search, outcome, evidence, [language]: sentence } of cases) {
    await show(page, search);
    await holds(JSON.stringify(search), async () => {
      const verdicts = await page.locator('.verdict').evaluateAll((all) => all.map((it) => [it.dataset.outcome, it.querySelector('h2').textContent, it.querySelector('ul').innerText]));
      assert.deepEqual(verdicts.map((verdict) => verdict.slice(0, 2)), [[outcome, sentence]]);
      if (language === 'english') assert.match(verdicts[0][2], evidence);
      else assert.doesNotMatch(verdicts[0][2], /[a-z]+ [a-z]+ [a-z]+|\{\d\}/i);
    });
    assert.ok(await page.evaluate(() => [document.documentElement, document.querySelector('.flow')].every((it) => it.scrollWidth <= it.clientWidth)), sentence);
  }
}

async function operatorPicksMessage(page) {
  await show(page, {});
  const now = new Date(Date.now() - new Date().getTimezoneOffset() * 60_000).toISOString().slice(0, 16);
  for (const [label, text] of [['From', 'ann'], ['To (user or group)', 'bob'], ['Around', now]]) {
    await page.getByLabel(label, { exact: true }).fill(text);
    await page.getByLabel(label, { exact: true }).press('Enter');
  }
  await page.waitForURL(/time=\d+/);
  await page.getByRole('link', { name: /direct bob offline/ }).click();
  await page.getByRole('heading', { name: 'bob was offline when the message was sent.' }).waitFor();

  await page.getByLabel('To (user or group)').fill('town');
  await page.getByLabel('To (user or group)').press('Enter');
  await page.getByRole('link', { name: /members$/ }).click();
  await page.getByText('Enter a recipient, or choose one below.').waitFor();
  await page.getByLabel('Recipient', { exact: true }).fill(`citizen-${MEMBERS}`);
  await page.getByLabel('Recipient', { exact: true }).press('Enter');
  await page.getByRole('heading', { name: `It is not known whether citizen-${MEMBERS} was connected when the message was sent.` }).waitFor();
}

function cliGivesSameAnswers() {
  const flags = { from_uid: '--from', channel_id: '--to', client_msg_no: '--client-msg-no', uid: '--recipient', time: '--time' };
  for (const { search, english, evidence } of cases) {
    const args = Object.entries(search).flatMap(([name, value]) => [flags[name], String(value)]);
    const output = execFileSync(binary, ['manager', 'trace', '--server', api, ...args], { encoding: 'utf8' });
    assert.ok(output.includes(english), `${english}\n${output}`);
    assert.match(output, evidence);
  }
}

async function main(browser, people) {
  const names = ['ann', 'bob', 'cat', 'dan', 'eve', 'fay', 'gus', 'hal', 'ivy', 'jan', 'kim', 'leo', 'ned', 'newcomer', 'oli'];
  await post('/channel', { ...group, subscribers: names });
  for (let first = 1; first <= MEMBERS; first += 2000) {
    await post('/channel/subscriber_add', { ...group, subscribers: Array.from({ length: 2000 }, (_, index) => `citizen-${first + index}`) });
  }
  for (const [uid, device_flag] of [['bob', APP], ['bob', WEB], ['oli', APP], ['zed', APP]]) await post('/user/token', { uid, token: 'secret', device_flag });
  for (const stage of [stageTrims, stageConnections, stageReads, stageQuestion, stageViews, stageRemovals, stageMembers, stageRejections]) await stage();
  say('held: every outcome is staged');

  await chatsAreFoundByAnyName();
  say('held: a chat is found by each of its names');

  const desktop = await operator(browser, people, {});
  await desktop.goto(`${manager}/web/data/channel?uid=bob`);
  await desktop.getByRole('row').filter({ hasText: /bob.*ann/ }).waitFor();
  await desktop.goto(`${manager}/web/monitor/trace`);
  await operatorPicksMessage(desktop);
  say('held: an operator picks a message and names a recipient');

  const phone = { viewport: { width: 360, height: 740 } };
  await desktop.setViewportSize(phone.viewport);
  const widths = await desktop.locator('.filters input').evaluateAll((inputs) => inputs.map((input) => input.offsetWidth));
  assert.ok(Math.min(...widths) >= 80, `the fields are ${widths} pixels wide`);
  await reads(desktop, 'english');
  await reads(await operator(browser, people, { ...phone, locale: 'zh-CN' }), 'chinese');
  for (const person of people) assert.deepEqual(person.complaints, []);
  say('held: each sentence is right in both languages, on a phone');

  cliGivesSameAnswers();
  const asGuest = await fetch(`${manager}/manager/message?from_uid=ann`, { headers: await credentials('guest') });
  assert.equal(asGuest.status, 403);
  say('held: the CLI says the same, and a guest gets nothing');
}

run(main);
