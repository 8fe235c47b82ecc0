// Drives the demo page, and starts the browser for the first app.
'use strict';
const assert = require('node:assert/strict');
const path = require('node:path');
const readline = require('node:readline');
const { chromium } = require('playwright-core');

const { JINDOU_API: api, JINDOU_DEMO: demo, JINDOU_CHROMIUM: executablePath, JINDOU_FOLDER: folder } = process.env;
/** How long something that must come may take. */
const PATIENCE = 30_000;
const answers = readline.createInterface({ input: process.stdin })[Symbol.asyncIterator]();

const say = (line) => process.stdout.write(line + '\n');
const ask = async (what) => {
  say(`ask: ${what}`);
  assert.equal((await answers.next()).value, 'done');
};

/** Asks again until it holds. */
async function holds(what, probe) {
  const end = Date.now() + PATIENCE;
  let last;
  for (;;) {
    try {
      return await probe();
    } catch (error) {
      last = error;
    }
    if (Date.now() > end) throw new Error(`${what}: ${last.message}`);
    await new Promise((wake) => setTimeout(wake, 50));
  }
}

/** The smallest device that the pages support. */
const PHONE = { colorScheme: 'dark', viewport: { width: 360, height: 640 } };

/** A person in front of a browser. */
class Person {
  /** `device`: what Playwright's contexts take, such as a language or the size of a phone. */
  static async come(browser, uid, device = {}) {
    const person = new Person();
    const context = await browser.newContext({ locale: 'en-GB', ...device });
    Object.assign(person, { uid, hosts: new Set(), complaints: [], page: await context.newPage() });
    person.page.setDefaultTimeout(PATIENCE);
    context.on('request', (request) => person.hosts.add(new URL(request.url()).host || 'data'));
    person.page.on('websocket', (socket) => person.hosts.add(new URL(socket.url()).host));
    person.page.on('pageerror', (error) => person.complaints.push(String(error)));
    person.page.on('console', (message) => person.complaints.push(message.text()));
    return person;
  }

  async logIn(password) {
    await this.submitLogin(password);
    await this.is('online');
  }

  async submitLogin(password) {
    await this.page.goto(`${demo}/login`);
    await this.page.locator('[name="uid"]').fill(this.uid);
    await this.page.locator('[name="token"]').fill(password);
    await this.page.locator('[name="token"]').press('Enter');
  }

  /** Follows a link that names other servers, which the page ignores. */
  async isLedAway() {
    const other = '127.0.0.1:9';
    await this.page.goto(`${demo}/chatdemo/?apiurl=http://${other}&clientapiurl=http://${other}`);
    await this.is('online');
    assert.ok(!this.hosts.has(other), 'a token was sent to another server');
  }

  is(status) {
    return this.page.locator(`#status[data-status="${status}"]`).waitFor();
  }

  /** Types a name, waits for what the page says of it, and takes one of the offers. */
  async begin(name, offer, says) {
    await this.page.locator('#find').fill(name);
    await this.page.locator('.offers .entry').filter({ hasText: offer }).filter({ hasText: says }).click();
    await this.page.locator('#peer').filter({ hasText: name }).waitFor();
  }

  /** Opens a chat of the list. */
  choose(name) {
    return this.entry(name).getByRole('button').click();
  }

  entry(name) {
    return this.page.locator('#chats li').filter({ has: this.page.locator('.name', { hasText: new RegExp(`^${name}$`) }) });
  }

  async send(text) {
    await this.page.locator('#text').fill(text);
    await this.page.locator('#text').press('Enter');
  }

  texts() {
    return this.page.locator('#lines .text').allTextContents();
  }

  reads(texts) {
    return holds(`${this.uid} reads`, async () => {
      assert.deepEqual(await this.texts(), texts);
      assert.equal(await this.page.locator('#lines .line:not([data-state="sent"])').count(), 0, 'all were sent');
    });
  }

  unread(name, count) {
    return holds(`${this.uid} has ${count} unread of ${name}`, async () => {
      // All at once: a badge that goes meanwhile is not waited for.
      const badges = await this.entry(name).locator('.unread').allTextContents();
      assert.equal(Number(badges[0] ?? 0), count);
    });
  }

  line(text) {
    return this.page.locator('#lines .line').filter({ hasText: text });
  }

  /** Chooses an action of a message with the keyboard. */
  async act(text, action) {
    await this.line(text).locator('.more').press('Enter');
    await this.line(text).getByRole('button', { name: action, exact: true }).press('Enter');
  }

  reactions(expected) {
    return holds(`${this.uid} sees reactions`, async () => {
      assert.deepEqual((await this.page.locator('.reactions button').allTextContents()).sort(), expected);
    });
  }

  /** Searches with the keyboard. Each expected result is its text, followed by its highlights. */
  async search(query, expected) {
    await this.page.keyboard.press('Control+k');
    await this.page.locator('#query').fill(query);
    await this.finds(expected);
  }

  finds(expected) {
    return holds(`${this.uid} finds`, async () => {
      const found = await this.page.locator('#results .match').evaluateAll((matches) =>
        matches.map((match) => [match, ...match.children].map((node) => node.textContent)));
      assert.deepEqual(found, expected);
    });
  }

  /** Waits until the elements that match have exactly these texts. */
  sees(selector, texts) {
    return holds(`${this.uid} sees ${selector}`, async () => assert.deepEqual(await this.page.locator(selector).allTextContents(), texts));
  }

  /** Waits until a field has this text. */
  hasTyped(selector, text) {
    return holds(`${this.uid} has typed in ${selector}`, async () => assert.equal(await this.page.locator(selector).inputValue(), text));
  }

  title(text) {
    return holds(`the title of ${this.uid}`, async () => assert.equal(await this.page.title(), text));
  }

  /** How far the last own message has come: `sent` or `read`, and by how many in a group. */
  progress(state, sign) {
    return holds(`the last message of ${this.uid} is ${state}`, async () => {
      const last = this.page.locator('#lines .own .progress').last();
      assert.deepEqual([await last.getAttribute('data-state'), await last.textContent()], [state, sign]);
    });
  }
}

async function post(path, body) {
  const reply = await fetch(api + path, { method: 'POST', headers: { token: process.env.WK_MANAGERTOKEN ?? '' }, body: JSON.stringify(body) });
  const text = await reply.text();
  assert.equal(reply.status, 200, `${path}: ${text}`);
  return JSON.parse(text);
}

/** Repeats an idempotent request until it succeeds, as during a failover. */
const insist = (path, body) => holds(path, () => post(path, body));

/** The demo numbers its users, and its channels, in the order of their first use. */
const demoId = (name) => `${name}____demo`;

const payload = (content) => Buffer.from(JSON.stringify({ type: 1, content })).toString('base64');

/** Refused and aborted requests are all that browsers may have complained about so far, and what matches `besides`. */
function complainedOnlyOf(people, besides) {
  for (const person of people) {
    const left = person.complaints.filter((text) => !/net::ERR_(CONNECTION|EMPTY|FAILED|SOCKET)|WebSocket (connection to|is closed)/.test(text));
    assert.deepEqual(left.filter((text) => !besides?.test(text)), [], person.uid);
    person.complaints = [];
  }
}

async function inBrowser(main) {
  // Names lead nowhere: whatever the page asked for, nothing leaves the machine.
  const args = ['--host-resolver-rules=MAP * ~NOTFOUND , EXCLUDE ' + new URL(demo).hostname];
  const browser = await chromium.launch({ executablePath, args });
  const people = [];
  try {
    await main(browser, people);
  } catch (error) {
    for (const [place, { uid, page }] of people.entries()) {
      const file = path.join(folder, `${place}-${uid}.png`);
      await page.screenshot({ path: file }).then(() => console.error(`see ${file}`), () => undefined);
    }
    throw error;
  } finally {
    await browser.close();
  }
}

/** Runs a script and exits. `main` adds everyone to `people`, for the screenshots of a failure. */
const run = (main) => inBrowser(main).then(() => process.exit(0), (error) => {
  console.error(error);
  process.exit(1);
});

module.exports = { ask, complainedOnlyOf, demoId, holds, insist, payload, Person, PHONE, post, run, say };
