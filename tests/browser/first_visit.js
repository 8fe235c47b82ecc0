// Mistakes and failures that a first visit to the demo page meets, on a phone; see README.md here.
'use strict';
const assert = require('node:assert/strict');
const { complainedOnlyOf, demoId, holds, payload, Person, PHONE, post, run, say } = require('./person.js');

const [ANN, BOB] = ['user1', 'user2'].map(demoId);
const CLUB = { channel_id: demoId('group1'), channel_type: 2 };
const HISTORY = '**/channel/messagesync';
const BAD_NAME = 'A name has at most 64 bytes';

const back = (person) => person.page.getByRole('button', { name: 'Back to chats' }).click();

/** Answers requests for a path with an error that the client does not retry. */
const fail = (person, path) => person.page.route(path, (route) => route.fulfill({ status: 400, json: { code: 'invalid_request', msg: 'injected' } }));

/** The trial click fails if another pane covers the error. */
const seesError = (person, text) => person.page.getByRole('alert').filter({ hasText: text }).click({ trial: true });

async function enter({ page }, selector, text) {
  await page.locator(selector).fill(text);
  await page.locator(selector).press('Enter');
}

/** Unlike `fill`, this obeys a field's `maxLength`, as a paste does. */
async function paste(person, selector, text, error) {
  await person.page.locator(selector).clear();
  await person.page.keyboard.insertText(text);
  await person.page.keyboard.press('Enter');
  await seesError(person, error);
  await person.hasTyped(selector, text);
  await person.page.locator(selector).clear();
}

async function enterOnName(ann, bob) {
  for (const person of [ann, bob]) await person.logIn('');
  await ann.begin('club', 'Create group', 'does not exist yet');
  await back(ann);
  await enter(ann, '#find', 'club');
  await ann.sees('#about', ['1 member']);
  await enter(bob, '#find', 'club');
  for (const person of [ann, bob]) await person.sees('#about', ['2 members']);
  await bob.begin('show', 'Watch room', 'show');
  await back(ann);
  await enter(ann, '#find', 'show');
  await ann.page.locator('.room[data-status="online"]').waitFor();
  say('held: Enter opens the group or room that has the name');
}

async function longPastes(ann) {
  await paste(ann, '#text', 'x'.repeat(1001), 'Too long: 1001 characters');
  await back(ann);
  await ann.page.getByRole('button', { name: 'Search messages' }).click();
  await paste(ann, '#query', 'x'.repeat(257), 'Too long: 257 characters');
  await ann.page.getByRole('button', { name: 'Close search' }).click();
  await ann.choose('club');
  await paste(ann, '#text', 'x'.repeat(8001), 'Too long: 8001 characters');
  await ann.send('short');
  await ann.reads(['short']);
  await ann.act('short', 'Edit');
  await paste(ann, '#edit', 'x'.repeat(8001), 'Too long: 8001 characters');
  await ann.page.keyboard.press('Escape');
  await ann.reads(['short']);
  say('held: a long paste is kept, explained and not sent');
}

async function invalidNames(ann) {
  const rejectsNames = async (selector) => {
    for (const name of ['x'.repeat(201), '名'.repeat(22), 'a\tb']) await paste(ann, selector, name, BAD_NAME);
  };
  await ann.page.getByRole('button', { name: '2 members' }).click();
  await rejectsNames('#members input');
  await ann.sees('#members .name', ['ann', 'bob']);
  await ann.page.getByRole('button', { name: 'Close', exact: true }).click();
  await back(ann);
  await rejectsNames('#find');
  say('held: both name fields reject the same names');
}

async function visibleErrors(ann) {
  await fail(ann, '**/demo/open');
  await enter(ann, '#find', 'cat');
  await seesError(ann, 'injected');
  await ann.hasTyped('#find', 'cat');
  await ann.page.getByRole('button', { name: 'Dismiss the error' }).click();
  await ann.sees('[role="alert"]', []);
  await ann.page.locator('#find').clear();
  await ann.choose('club');
  await ann.page.getByRole('button', { name: '2 members' }).click();
  await enter(ann, '#members input', 'cat');
  await seesError(ann, 'injected');
  await ann.hasTyped('#members input', 'cat');
  await ann.page.unrouteAll();
  await ann.page.getByRole('button', { name: 'Close', exact: true }).click();
  say('held: an error is visible in the list and among the members, and keeps the name');
}

async function failedStream(ann) {
  const stream = async (text) => {
    await ann.page.locator('#text').fill(text);
    await ann.page.getByRole('button', { name: 'Send as a stream' }).click();
  };
  await stream('x'.repeat(2049));
  await seesError(ann, 'Too long for a stream');
  await ann.hasTyped('#text', 'x'.repeat(2049));
  await ann.page.route('**/demo/stream', (route) => route.abort());
  await stream('word by word');
  await seesError(ann, 'The server cannot be reached');
  await ann.hasTyped('#text', 'word by word');
  await ann.page.unrouteAll();
  await ann.page.getByRole('button', { name: 'Send as a stream' }).click();
  await ann.reads(['short', 'word by word']);
  await ann.hasTyped('#text', '');
  say('held: a streamed text returns to the field after a failure');
}

async function rejectedMessage(ann) {
  await post('/channel/blacklist_add', { ...CLUB, uids: [ANN] });
  await ann.send('rejected');
  await ann.line('rejected').getByText('you are on the deny list').waitFor();
  await ann.page.reload();
  await ann.line('rejected').getByRole('button', { name: 'Discard' }).click();
  await ann.reads(['short', 'word by word']);
  await ann.page.reload();
  await ann.reads(['short', 'word by word']);
  await post('/channel/blacklist_remove', { ...CLUB, uids: [ANN] });
  say('held: a rejected message can be discarded');
}

/** `cat` has no cache, so the history has several pages. */
async function failedLoads(cat) {
  const lines = Array.from({ length: 35 }, (_, n) => `line ${n}`);
  for (const text of lines) await post('/message/send', { ...CLUB, from_uid: BOB, payload: payload(text) });
  await cat.logIn('');
  await fail(cat, HISTORY);
  await enter(cat, '#find', 'club');
  await cat.line('line 34').waitFor();
  await holds('the load fails', async () => {
    await cat.page.locator('#scroll').evaluate((element) => (element.scrollTop = 0));
    assert.deepEqual(await cat.page.getByRole('alert').allTextContents(), ['injected']);
  });
  await cat.page.unrouteAll();
  await cat.reads(['short', 'word by word', ...lines]);
  await cat.sees('[role="alert"]', []);

  await fail(cat, HISTORY);
  await cat.search('short', [['short', 'short']]);
  await cat.page.locator('#results button').click();
  await seesError(cat, 'injected');
  await cat.page.unrouteAll();
  await cat.sees('#lines .found .text', ['short']);
  say('held: scrolling back and opening a result recover from a failed load');
}

run(async (browser, people) => {
  people.push(await Person.come(browser, 'ann', PHONE), await Person.come(browser, 'bob'), await Person.come(browser, 'cat', PHONE));
  const [ann, bob, cat] = people;
  await enterOnName(ann, bob);
  await longPastes(ann);
  await invalidNames(ann);
  await visibleErrors(ann);
  await failedStream(ann);
  await rejectedMessage(ann);
  await failedLoads(cat);
  // A user on the deny list may not send typing indicators either.
  complainedOnlyOf(people, /status of (400|403)/);
});
