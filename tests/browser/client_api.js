// The demo page on a node whose client API is on; see README.md here.
'use strict';
const assert = require('node:assert/strict');
const { complainedOnlyOf, Person, post, run, say } = require('./person.js');

const { JINDOU_API: api } = process.env;
/** The API port's routes that the demo's backend module calls in this script. */
const BACKEND = /^\/(user\/(token|onlinestatus)|route|cluster\/(users|channels\/.*)|channel\/subscriber_add)$/;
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
  await post('/message/send', { from_uid: 'ann', channel_id: 'bob', channel_type: 1, payload });
  await bob.reads(['hello <i>again</i>', '']);
  complainedOnlyOf([ann, bob, phone]);
}

/** Answers the next history request with an error. */
function failOnce(person, status, code) {
  const headers = { 'Access-Control-Allow-Origin': '*', 'Access-Control-Expose-Headers': 'Retry-After', 'Retry-After': '1' };
  return person.page.route(HISTORY, (route) => route.fulfill({ status, headers, json: { status, code, msg: code } }), { times: 1 });
}

async function errors(ann, bob) {
  // The test disables recalls.
  await ann.act('hello <i>again</i>', 'Recall');
  await ann.page.getByText('It is too late to change this message.').waitFor();

  await failOnce(ann, 429, 'rate_limited');
  await failOnce(ann, 503, 'unavailable');
  await ann.act('hello <i>again</i>', 'Edit');
  await ann.page.getByLabel('Edit message').press('Escape');
  say('held: a closed window is explained, and 429 and 503 are retried');

  await bob.page.evaluate(() => (location.hash = '2/club'));
  await bob.page.getByText('You do not have access to this chat or message.').waitFor();
  await post('/user/token', { uid: 'bob', token: 'replaced', device_flag: 1, device_level: 0 });
  // A background request may already have ended the session.
  await bob.page.evaluate(() => (location.hash = '1/ann')).catch(() => undefined);
  await bob.page.getByText('Your token is no longer valid. Log in again.').waitFor();
  say('held: a stranger is denied, and a replaced token ends the session');
}

/** Follows a link that names another client API, which must not get the stored token. */
async function isLedAway(person) {
  const [own, other] = [person.page.url(), '127.0.0.1:9'];
  const link = new URL(own);
  link.searchParams.set('clientapiurl', `http://${other}`);
  await person.page.goto(link.href);
  await person.page.locator('[name="uid"]').waitFor();
  assert.ok(!person.hosts.has(other), 'a token was sent to another server');
}

async function main(browser, people) {
  people.push(await Person.come(browser, 'ann'), await Person.come(browser, 'bob'), await Person.come(browser, 'bob'));
  const [ann, bob, phone] = people;
  const paths = new Set();
  for (const { page } of people) page.on('request', (request) => request.url().startsWith(api) && paths.add(new URL(request.url()).pathname));
  await chat(ann, bob, phone);
  await errors(ann, bob);
  await isLedAway(ann);
  complainedOnlyOf(people, /status of (401|403|429|503)/);
  assert.ok(paths.has('/user/token'));
  assert.deepEqual([...paths].filter((path) => !BACKEND.test(path)), []);
  say('held: only the backend module calls the API port');
}

run(main);
