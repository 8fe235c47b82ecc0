// Message editing with npm wukongimjssdk 1.4; see ../README.md.
'use strict';
const assert = require('node:assert/strict');
const { WebSocket } = require('ws');
const { Told, post, register, say } = require('./story.js');

globalThis.WebSocket ??= WebSocket;
console.log = () => {};

const PERSON = 1, GROUP = 2, TOMBSTONE = 1006;
/** Failures of the SDK's background requests. */
const errors = [];

/** Calls the client API if it is on. Otherwise stands in for the application's backend, which adds the user's identity. */
const transport = (uid) => async (path, body, signal) => {
  const { JINDOU_API: api, JINDOU_CLIENT_API: clientApi } = process.env;
  const request = clientApi
    ? { headers: { Authorization: `Bearer t-${uid}`, 'X-WK-Uid': uid, 'X-WK-Device-Flag': '1' }, body: JSON.stringify(body) }
    : { body: JSON.stringify({ ...body, uid, login_uid: uid }) };
  const reply = await fetch((clientApi ?? api) + path, { method: 'POST', ...request, signal });
  return { status: reply.status, body: await reply.json(), contentEpoch: reply.headers.get('X-WK-Content-Epoch') ?? undefined };
};

class User extends Told {
  constructor(uid) {
    super();
    // The SDK uses singletons, so each user needs a separate copy.
    delete require.cache[require.resolve('wukongimjssdk-1.4')];
    this.lib = require('wukongimjssdk-1.4');
    this.sdk = this.lib.WKSDK.shared();
    Object.assign(this.sdk.config, { uid, token: `t-${uid}`, addr: process.env.JINDOU_WS });
    // Changing channels or disconnecting aborts a request.
    const onError = (error) => error.name === 'AbortError' || errors.push(error);
    this.lib.installMessageEditing(this.sdk, { transport: transport(uid), onError });
    this.sdk.eventManager.addEventListener((event) => this.tell({ event: event.type, data: event.dataJson }));
    this.sdk.chatManager.addMessageStatusListener((ack) => this.tell({ acked: ack.clientSeq }));
    this.sdk.messageUpdateManager.addListener((messages) => messages.forEach((message) => this.tell({ message })));
  }

  async connect() {
    this.sdk.connect();
    await this.take('the opt-in', (x) => x.event === 'message_updates.ready');
    assert.ok(this.sdk.messageUpdateManager.hintsReady);
  }

  async send(channel, type, text) {
    const message = await this.sdk.chatManager.send(this.sdk.newMessageText(text), this.sdk.newChannel(channel, type));
    await this.take(`SENDACK of ${text}`, (x) => x.acked === message.clientSeq);
  }

  /** Opens a conversation and returns its history. */
  view(id, type) {
    const channel = this.sdk.newChannel(id, type);
    this.sdk.conversationManager.openConversation = Object.assign(new this.lib.Conversation(), { channel });
    return this.sdk.chatManager.syncMessages(channel, new this.lib.SyncOptions());
  }

  edit(message, text) {
    return this.sdk.chatManager.updateMessage(message, this.sdk.newMessageText(text));
  }

  async updated(id, version) {
    return (await this.take(`version ${version} of ${id}`, (x) => x.message?.messageID === id && x.message.contentVersion === version)).message;
  }
}

async function main() {
  await Promise.all([register('ann'), register('bob')]);
  await post('/channel', { channel_id: 'team', channel_type: GROUP, subscribers: ['ann', 'bob'] });
  const [ann, bob] = [new User('ann'), new User('bob')];
  await Promise.all([ann.connect(), bob.connect()]);

  for (const [type, annSees, bobSees] of [[PERSON, 'bob', 'ann'], [GROUP, 'team', 'team']]) {
    for (const text of ['first', 'second', 'third']) await ann.send(annSees, type, text);
    const [first, second, third] = await ann.view(annSees, type);
    assert.deepEqual((await bob.view(bobSees, type)).map((m) => [m.content.text, m.contentVersion]), [['first', '0'], ['second', '0'], ['third', '0']]);
    say('held: history');

    assert.equal((await ann.edit(third, 'edited 改')).contentVersion, '1');
    const hint = await bob.take('the notification', (x) => x.event === 'message_updated' && x.data.message_id === third.messageID);
    assert.deepEqual(hint.data, { channel_id: bobSees, channel_type: type, message_id: third.messageID, message_seq: '3', version: '1' });
    assert.equal((await bob.updated(third.messageID, '1')).content.text, 'edited 改');
    await assert.rejects(ann.edit(third, 'stale'), { code: 'version_conflict', status: 409 });
    const conversations = await bob.sdk.conversationManager.sync();
    assert.equal(conversations.find((c) => c.channel.channelID === bobSees).lastMessage.content.text, 'edited 改');
    say('held: edit');

    // Neither message is the conversation's last, so only the feed can report them.
    bob.sdk.disconnect();
    await post('/message/revoke', { login_uid: 'ann', channel_id: annSees, channel_type: type, message_ids: [first.messageID] });
    await ann.edit(second, 'while offline');
    await bob.connect();
    assert.equal((await bob.updated(first.messageID, '1')).contentType, TOMBSTONE);
    assert.equal((await bob.updated(second.messageID, '1')).content.text, 'while offline');
    say('held: recall while offline');
  }
  assert.deepEqual(errors, []);
}

main().then(() => process.exit(0), (error) => {
  console.error(error, errors);
  process.exit(1);
});
