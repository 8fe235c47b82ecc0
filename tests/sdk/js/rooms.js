// A room with one viewer on npm easyjssdk, which has no SUB frame, and one on npm wukongimjssdk; see ../README.md.
'use strict';
const assert = require('node:assert/strict');
const { createHmac } = require('node:crypto');
const { WebSocket } = require('ws');
const { Told, post, say } = require('./story.js');

// Both SDKs use the browser's global, and wukongimjssdk logs a lot.
globalThis.WebSocket ??= WebSocket;
console.log = () => {};
const { WKIM, WKIMEvent } = require('easyjssdk');
const { Channel, MessageText, WKSDK } = require('wukongimjssdk');

const ROOM = 'show', LIVE = 9, WEB = 1, SECRET = 'secret-of-the-room';
const SUCCESS = 1, INVALID_TICKET = 2, NOT_JOINED = 3, BARRED = 4, RATE_LIMITED = 22;

function ticket(uid) {
  const expiry = Math.floor(Date.now() / 1000) + 3600;
  return `${expiry}.${createHmac('sha256', SECRET).update(`${ROOM}\n${uid}\n${expiry}`).digest('hex')}`;
}

function announce(content) {
  const payload = Buffer.from(JSON.stringify({ type: 1, content })).toString('base64');
  return post('/message/send', { header: { red_dot: 1 }, from_uid: 'host', channel_id: ROOM, channel_type: LIVE, payload });
}

/** A subclass reports messages as `{ text, seq, noPersist, redDot }` and commands as `{ cmd, param }`. */
class Viewer extends Told {
  /** Checks the next message. */
  async receives(text, seq) {
    assert.deepEqual(await this.take(`RECV of ${text}`, (x) => x.text), { text, seq, noPersist: true, redDot: false });
  }

  notified(cmd, fields) {
    const expected = JSON.stringify({ channel_id: ROOM, channel_type: LIVE, ...fields });
    return this.take(`${cmd} ${expected}`, (x) => x.cmd === cmd && JSON.stringify(x.param) === expected);
  }
}

class EasyViewer extends Viewer {
  constructor(uid) {
    super();
    this.sdk = WKIM.init(process.env.JINDOU_WS, { uid, token: `token-${uid}`, deviceFlag: WEB }, { singleton: false });
    this.sdk.on(WKIMEvent.Message, ({ header, payload, messageSeq: seq }) => {
      this.tell(header.syncOnce ? payload : { text: payload.content, seq, noPersist: header.noPersist, redDot: Boolean(header.redDot) });
    });
  }

  async command(cmd, param) {
    return (await this.sdk.send(ROOM, LIVE, { type: 99, cmd, param }, { header: { noPersist: true } })).reasonCode;
  }

  async send(content) {
    return (await this.sdk.send(ROOM, LIVE, { type: 1, content })).reasonCode;
  }
}

class SubViewer extends Viewer {
  constructor(uid) {
    super();
    this.sdk = WKSDK.shared();
    Object.assign(this.sdk.config, { uid, token: `token-${uid}`, addr: process.env.JINDOU_WS });
    this.sdk.chatManager.addCMDListener(({ content: { cmd, param } }) => this.tell({ cmd, param }));
  }

  async join(query) {
    this.sdk.onSubscribe(new Channel(`${ROOM}?${query}`, LIVE), (m, reason) => {
      this.tell(m ? { text: m.content.text, seq: m.messageSeq, noPersist: m.header.noPersist, redDot: m.header.reddot } : { reason });
    });
    return (await this.take('SUBACK', (x) => x.reason)).reason;
  }

  async leave() {
    this.sdk.onUnsubscribe(new Channel(ROOM, LIVE), (reason) => this.tell({ reason }));
    return (await this.take('SUBACK', (x) => x.reason)).reason;
  }
}

async function main() {
  await post('/room', { channel_id: ROOM, backlog: 10, slow_mode: 3600, secret: SECRET });
  await announce('welcome');
  for (const uid of ['ann', 'bob']) await post('/user/token', { uid, token: `token-${uid}`, device_flag: WEB, device_level: 0 });
  const ann = new EasyViewer('ann'), bob = new SubViewer('bob');
  await ann.sdk.connect();
  assert.equal(await ann.command('roomJoin'), INVALID_TICKET);
  assert.equal(await ann.send('not yet'), NOT_JOINED);
  assert.equal(await ann.command('roomJoin', { ticket: ticket('ann'), count: '1' }), SUCCESS);
  await ann.receives('welcome', 1);
  say('held: roomJoin with a ticket');

  bob.sdk.connect();
  assert.equal(await bob.join(`ticket=${ticket('ann')}`), INVALID_TICKET);
  // The SDK sends no second SUB for a channel until it has unsubscribed.
  assert.equal(await bob.leave(), SUCCESS);
  assert.equal(await bob.join(`ticket=${ticket('bob')}&count=1`), SUCCESS);
  await bob.receives('welcome', 1);
  for (const viewer of [ann, bob]) await viewer.notified('roomCount', { viewers: 2 });
  say('held: onSubscribe with a ticket');

  assert.deepEqual([await ann.send('from ann'), await ann.send('too soon')], [SUCCESS, RATE_LIMITED]);
  await bob.receives('from ann', 2);
  await bob.sdk.chatManager.send(new MessageText('from bob'), new Channel(ROOM, LIVE));
  await ann.receives('from bob', 3);
  assert.deepEqual(await post('/conversation/sync', { uid: 'ann', msg_count: 1 }), []);
  say('held: messages in both directions');

  assert.equal(await ann.command('roomLeave'), SUCCESS);
  await announce('after the leave');
  await bob.receives('after the leave', 4);
  assert.equal(await ann.command('roomJoin', { ticket: ticket('ann') }), SUCCESS);
  for (const [index, text] of ['welcome', 'from ann', 'from bob', 'after the leave'].entries()) await ann.receives(text, index + 1);
  say('held: roomLeave, and the backlog on rejoining');

  await post('/room/kick', { channel_id: ROOM, uids: ['ann', 'bob'], seconds: 3600 });
  for (const viewer of [ann, bob]) await viewer.notified('roomLeft', { reason: BARRED });
  assert.equal(await ann.command('roomJoin', { ticket: ticket('ann') }), BARRED);
  say('held: kick');
}

main().then(() => process.exit(0), (error) => {
  console.error(error);
  process.exit(1);
});
