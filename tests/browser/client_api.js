// The demo page's use of the client API's routes, on a node with the closed profile; see README.md here.
'use strict';
const assert = require('node:assert/strict');
const { ask, complainedOnlyOf, demoId, Person, post, run, say } = require('./person.js');

const { JINDOU_DEMO: demo, JINDOU_WS: ws } = process.env;
const [ANN, BOB, CLUB] = ['user1', 'user2', 'group1'].map(demoId);
const ACCOUNTS_MAX = 100;
const HISTORY = '**/channel/messagesync';

async function chat(ann, bob, phone) {
  await ann.logIn('密码');
  await ann.begin('club', 'Create group', 'does not exist yet');
  await ann.begin('bob', 'Chat with', 'this user has not logged in yet');
  for (const person of [bob, phone]) await person.logIn('secret');
  await ann.send('hello Bob');
  for (const person of [bob, phone]) await person.unread('ann', 1);
  await bob.choose('ann');
  await bob.reads(['hello Bob']);
  await phone.unread('ann', 0);
  await ann.progress('read', '✓✓');
  say('held: history, receipts and the read position on two devices');

  await ann.act('hello Bob', 'Edit');
  await ann.page.getByLabel('Edit message').fill('hello <i>again</i>');
  await ann.page.getByLabel('Edit message').press('Enter');
  await bob.act('hello <i>again</i>', '👍');
  await ann.reactions(['👍 1']);
  await bob.search('AGAIN', [['hello <i>again</i>', 'again']]);
  await bob.page.keyboard.press('Escape');
  complainedOnlyOf([ann, bob, phone]);
  say('held: an edit, a reaction and a search');

  // JavaScript cannot convert this object to a string.
  const payload = Buffer.from('{"type":1,"content":{"toString":0}}').toString('base64');
  await post('/message/send', { from_uid: ANN, channel_id: BOB, channel_type: 1, payload });
  await bob.reads(['hello <i>again</i>', '']);
  complainedOnlyOf([ann, bob, phone]);
}

/** Answers the next request for a path with an error. */
function failOnce(person, path, status, code) {
  const headers = { 'Retry-After': '1' };
  return person.page.route(path, (route) => route.fulfill({ status, headers, json: { status, code, msg: code } }), { times: 1 });
}

async function errors(ann, bob) {
  await failOnce(ann, '**/message/revoke', 403, 'window_expired');
  await ann.act('hello <i>again</i>', 'Recall');
  await ann.page.getByText('It is too late to change this message.').waitFor();

  await failOnce(ann, HISTORY, 429, 'rate_limited');
  await failOnce(ann, HISTORY, 503, 'unavailable');
  await ann.act('hello <i>again</i>', 'Edit');
  await ann.page.getByLabel('Edit message').press('Escape');
  say('held: a closed window is explained, and 429 and 503 are retried');

  await bob.page.evaluate((id) => (location.hash = `2/${id}`), CLUB);
  await bob.page.getByText('You do not have access to this chat or message.').waitFor();
  await post('/user/token', { uid: BOB, token: 'replaced', device_flag: 1, device_level: 0 });
  // A background request may already have ended the session.
  await bob.page.evaluate((id) => (location.hash = `1/${id}`), ANN).catch(() => undefined);
  await bob.page.getByText('Your token is no longer valid. Log in again.').waitFor();
  say('held: a stranger is denied, and a replaced token ends the session');
}

async function evictedRecipient(ann, carol) {
  await ann.begin('carol', 'Chat with', 'this user has not logged in yet');
  for (let number = 0; number < ACCOUNTS_MAX; number += 1) {
    const reply = await fetch(`${demo}/demo/login`, { method: 'POST', body: JSON.stringify({ name: `guest ${number}` }) });
    assert.equal(reply.status, 200);
  }
  await ann.send('only for Carol');
  await ann.page.getByRole('button', { name: 'Retry' }).click();
  await ann.reads(['only for Carol']);
  await carol.logIn('');
  await carol.choose('ann');
  await carol.reads(['only for Carol']);
  say('held: a retry follows the name to its new ID');
}

async function takenName(eve) {
  await eve.submitLogin('another password');
  await eve.page.getByRole('alert').getByText('This name is taken.').waitFor();
  say('held: another password is rejected');
}

async function main(browser, people) {
  for (const uid of ['ann', 'bob', 'bob', 'ann', 'carol']) people.push(await Person.come(browser, uid));
  const [ann, bob, phone, eve, carol] = people;
  await chat(ann, bob, phone);
  await errors(ann, bob);
  await evictedRecipient(ann, carol);
  await takenName(eve);
  complainedOnlyOf(people, /status of (401|403|429|503)/);
  assert.deepEqual([...ann.hosts].sort(), [demo, ws].map((url) => new URL(url).host).sort());
  say('held: the page calls only the demo port and the WebSocket');

  await ask('kill');
  await eve.page.getByRole('button', { name: 'Log in' }).click();
  await eve.page.getByRole('alert').getByText('The server cannot be reached').waitFor();
  say('held: a node that is down gets another error');
}

run(main);
