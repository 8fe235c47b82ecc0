// npm wukongimjssdk, which never reads the content epoch, across a restore; see ../README.md.
'use strict';
const assert = require('node:assert/strict');
const { WebSocket } = require('ws');
const { Told, ask, content, post, register, say } = require('./story.js');

globalThis.WebSocket ??= WebSocket;
console.log = () => {};
const { Channel, Conversation, ConnectStatus, Message, MessageExtra, PullMode, SyncOptions, WKSDK } = require('wukongimjssdk');

const GROUP = 2, PAGE = 4;
const scope = (channel_id) => ({ login_uid: 'bob', channel_id, channel_type: GROUP });
const numbered = (prefix, count) => Array.from({ length: count }, (_, i) => `${prefix} ${i}`);
const textsOf = (messages) => messages.map((message) => message.content.text);

/** Bob's app: the SDK, its providers, and a cache that it never discards. */
class App extends Told {
  constructor() {
    super();
    this.sdk = WKSDK.shared();
    this.cache = { old: { seq: 0, extraVersion: 0, reactionSeq: 0 }, young: { seq: 0, extraVersion: 0, reactionSeq: 0 } };
    Object.assign(this.sdk.config, { uid: 'bob', token: 't-bob', addr: process.env.JINDOU_WS });
    Object.assign(this.sdk.config.provider, {
      syncRemindersCallback: async () => [],
      syncConversationsCallback: async () => {
        const last_msg_seqs = Object.entries(this.cache).map(([id, { seq }]) => `${id}:${GROUP}:${seq}`).join('|');
        const rows = await post('/conversation/sync', { uid: 'bob', msg_count: 100, last_msg_seqs });
        return rows.map((row) => Object.assign(new Conversation(), {
          channel: new Channel(row.channel_id, GROUP), unread: row.unread, extra: { recents: row.recents.map((m) => this.message(m)) },
        }));
      },
      syncMessagesCallback: async ({ channelID }, { startMessageSeq, pullMode, limit }) => {
        const page = await post('/channel/messagesync', { ...scope(channelID), start_message_seq: startMessageSeq, pull_mode: pullMode, limit });
        return page.messages.map((m) => this.message(m));
      },
      syncMessageExtraCallback: async ({ channelID }, extra_version, limit) => {
        const rows = await post('/message/extra/sync', { ...scope(channelID), extra_version, limit });
        return rows.map((row) => Object.assign(new MessageExtra(), { messageID: row.message_id_str, revoke: row.revoke === 1, extraVersion: row.extra_version }));
      },
    });
    this.sdk.connectManager.addConnectStatusListener((status) => status === ConnectStatus.Connected && this.tell({ status: 'connected' }));
    this.sdk.chatManager.addMessageListener((message) => this.tell({ message }));
  }

  open() {
    this.sdk.connect();
  }

  message(row) {
    const { content: text } = JSON.parse(Buffer.from(row.payload, 'base64'));
    return Object.assign(new Message(), { messageID: row.message_idstr, messageSeq: row.message_seq, content: this.sdk.newMessageText(text) });
  }

  /** Waits for pushed messages, which must be above the cached seq. Returns their IDs. */
  async receive(id, texts) {
    const ids = [];
    for (const text of texts) {
      const { message } = await this.take(text, (x) => x.message?.channel.channelID === id && x.message.content.text === text);
      assert.ok(message.messageSeq > this.cache[id].seq, `seq ${message.messageSeq} was issued before`);
      this.cache[id].seq = message.messageSeq;
      ids.push(message.messageID);
    }
    return ids;
  }

  /** Reads pages until a short one, and returns the messages in order. */
  async pages(id, startMessageSeq, pullMode) {
    const options = Object.assign(new SyncOptions(), { startMessageSeq, pullMode, limit: PAGE });
    const page = await this.sdk.chatManager.syncMessages(new Channel(id, GROUP), options);
    if (page.length < PAGE) return page;
    if (pullMode === PullMode.Up) return [...page, ...await this.pages(id, page.at(-1).messageSeq + 1, pullMode)];
    return page[0].messageSeq === 1 ? page : [...await this.pages(id, page[0].messageSeq - 1, pullMode), ...page];
  }

  /** The IDs of the messages that were recalled and reacted to since the last call. */
  async changes(id) {
    const cached = this.cache[id];
    const extras = await this.sdk.chatManager.syncMessageExtras(new Channel(id, GROUP), cached.extraVersion);
    const reactions = await post('/reaction/sync', { ...scope(id), seq: cached.reactionSeq });
    cached.extraVersion = extras.at(-1)?.extraVersion ?? cached.extraVersion;
    cached.reactionSeq = reactions.at(-1)?.seq ?? cached.reactionSeq;
    return [extras.filter((extra) => extra.revoke).map((extra) => extra.messageID), reactions.map((row) => row.message_id)];
  }

  conversation(id) {
    return this.sdk.conversationManager.findConversation(new Channel(id, GROUP));
  }
}

const create = (id) => post('/channel', { ...scope(id), subscribers: ['ann', 'bob'] });

async function send(id, texts) {
  for (const text of texts) await post('/message/send', { ...scope(id), header: { red_dot: 1 }, from_uid: 'ann', payload: content(text) });
}

async function change(id, recalled, liked) {
  for (const message_id of recalled) await post('/message/revoke', { ...scope(id), message_ids: [message_id] });
  for (const message_id of liked) await post('/reactions', { ...scope(id), message_id, emoji: '+' });
}

async function main() {
  const [kept, lost, missed, pushed] = [numbered('kept', 5), numbered('lost', 20), numbered('missed', 10), numbered('pushed', 3)];
  await register('bob');
  await create('old');
  const app = await new App().connect();
  await send('old', kept);
  await app.receive('old', kept);
  await ask('backup');
  await create('young');
  for (const id of ['old', 'young']) {
    await send(id, lost);
    const ids = await app.receive(id, lost);
    await change(id, ids.slice(0, 3), ids.slice(3, 6));
    assert.deepEqual(await app.changes(id), [ids.slice(0, 3), ids.slice(3, 6)]);
  }
  say('held: cached what the backup lacks');

  app.sdk.disconnect();
  await ask('restore');
  await create('young');
  for (const id of ['old', 'young']) await send(id, missed);
  await app.connect();
  await app.sdk.conversationManager.sync();
  const channels = [['old', kept], ['young', []]];
  for (const [id, restored] of channels) {
    const { unread, extra: { recents } } = app.conversation(id);
    assert.deepEqual(textsOf(recents.sort((a, b) => a.messageSeq - b.messageSeq)), missed);
    assert.equal(unread, restored.length + missed.length);
    assert.deepEqual(textsOf(await app.pages(id, app.cache[id].seq + 1, PullMode.Up)), missed);
    assert.deepEqual(textsOf(await app.pages(id, 0, PullMode.Down)), [...restored, ...missed]);
  }
  say('held: synced and paged');

  for (const [id, restored] of channels) {
    await send(id, pushed);
    const [first, second] = await app.receive(id, pushed);
    assert.equal(app.conversation(id).unread, restored.length + missed.length + pushed.length);
    await change(id, [first], [second]);
    assert.deepEqual(await app.changes(id), [[first], [second]]);
  }
  say('held: pushes and changes');

  // The unread messages of the old channel span the gap.
  await post('/conversations/setUnread', { ...scope('old'), uid: 'bob', unread: 15 });
  await post('/conversations/clearUnread', { ...scope('young'), uid: 'bob' });
  for (const [id] of channels) await send(id, ['last']);
  for (const [id] of channels) await app.receive(id, ['last']);
  const rows = await post('/conversation/sync', { uid: 'bob', msg_count: 1 });
  assert.deepEqual(Object.fromEntries(rows.map((row) => [row.channel_id, row.unread])), { old: 16, young: 1 });
  say('held: unread counts');
}

main().then(() => process.exit(0), (error) => {
  console.error(error);
  process.exit(1);
});
