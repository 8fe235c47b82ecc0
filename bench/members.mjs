// The members of members.py. Reads its task from standard input, and prints each operation's rounds as JSON.
import { readdirSync, readFileSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';

const { endpoints, backend, pids, uids, token, deviceFlag, group, rounds } = JSON.parse(readFileSync(0, 'utf8'));
const READ_TIME_MS = 3000;
/** Longer than the server merges changes, and than the client pauses between syncs. */
const SETTLE_MS = 1200;
const TIMEOUT_MS = 120_000;

const source = await (await fetch(`${endpoints[0].api}/sync.js`)).text();
const { SyncClient, encodePayload, keyOf, payloadOf } = await import(`data:text/javascript,${encodeURIComponent(source)}`);

const requests = { count: 0, inFlight: 0 };
const plainFetch = fetch;
globalThis.fetch = (...args) => {
  requests.count += 1;
  requests.inFlight += 1;
  return plainFetch(...args).finally(() => (requests.inFlight -= 1));
};

function cpuUs() {
  const files = pids.flatMap((pid) => readdirSync(`/proc/${pid}/task`).map((task) => `/proc/${pid}/task/${task}/schedstat`));
  return files.reduce((sum, file) => sum + parseInt(readFileSync(file, 'utf8')), 0) / 1000;
}

async function until(condition) {
  for (const end = Date.now() + TIMEOUT_MS; !condition(); await sleep(2)) {
    if (Date.now() > end) throw new Error(`timed out: ${condition}`);
  }
}

const members = uids.map((uid, n) => new SyncClient({ ...endpoints[n % endpoints.length], uid, token, deviceFlag, receipts: true, onChange() {}, onEnd() {} }));
const [author, ...others] = members;
const last = (member) => member.chats.get(keyOf(group))?.messages.at(-1);
const allShow = (condition) => until(() => members.every((member) => condition(last(member))));
const target = () => ({ ...group, message_id: last(author).message_idstr });

async function message() {
  const { client_msg_no } = author.send(group, { type: 1, content: 'hello' });
  await allShow((shown) => shown.client_msg_no === client_msg_no);
}

/** In this order, each changes the last message. */
const operations = {
  message,
  async reaction() {
    await others[0].post('/reactions', { ...target(), emoji: '👍' });
    await allShow((shown) => shown.reactions);
  },
  async pin() {
    const body = JSON.stringify({ ...target(), login_uid: uids[0], is_pinned: 1, notify: 1 });
    await plainFetch(`${backend}/message/pinned`, { method: 'POST', body });
    await allShow((shown) => shown.is_pinned);
  },
  async edit() {
    const edit = { payload: encodePayload({ content: 'edited' }), request_id: '1', expected_version: '0', expected_content_epoch: author.epoch };
    await author.post('/message/update', { ...target(), ...edit });
    await allShow((shown) => payloadOf(shown).content === 'edited');
  },
  async recall() {
    await author.post('/message/revoke', { ...group, message_ids: [target().message_id] });
    await allShow((shown) => shown.revoke);
  },
  async read() {
    await message();
    const message_ids = [target().message_id];
    await Promise.all(others.map(async (member, n) => {
      await sleep((n * READ_TIME_MS) / others.length);
      await member.post('/message/readed', { ...group, message_ids });
      await member.post('/conversations/clearUnread', group);
    }));
    await until(() => last(author).readed_count === others.length && others.every((member) => !member.chats.get(keyOf(group)).unread));
  },
};

async function measure(operation, idleUsPerMs) {
  const [cpu, count, start] = [cpuUs(), requests.count, performance.now()];
  await operation();
  const delay_ms = performance.now() - start;
  await sleep(SETTLE_MS);
  await until(() => !requests.inFlight);
  const elapsed_ms = performance.now() - start;
  const cpu_us = (cpuUs() - cpu - idleUsPerMs * elapsed_ms) / members.length;
  return { cpu_us, requests: (requests.count - count) / members.length, delay_ms, elapsed_ms };
}

await allShow(Boolean);
// Many connections close some seconds after `read`, which must not count as idle work, so it comes last.
const { read, ...changes } = operations;
const results = Object.fromEntries(Object.keys(operations).map((name) => [name, []]));
// Warms the caches, and outlasts the work that follows the logins.
for (const operation of Object.values(changes)) await measure(operation, 0);
let idleUsPerMs = 0;
for (let round = 0; round < rounds; round += 1) {
  const idle = await measure(() => {}, 0);
  idleUsPerMs = (idle.cpu_us * members.length) / idle.elapsed_ms;
  for (const [name, operation] of Object.entries(changes)) results[name].push(await measure(operation, idleUsPerMs));
}
await measure(read, 0);
for (let round = 0; round < rounds; round += 1) results.read.push(await measure(read, idleUsPerMs));
console.log(JSON.stringify(results));
process.exit(0);
