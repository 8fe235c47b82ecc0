// What all operators do in front of the manager's pages; see README.md here.
'use strict';
const assert = require('node:assert/strict');
const path = require('node:path');
const { chromium } = require('playwright-core');

const { JINDOU_API: api, JINDOU_MANAGER: manager, JINDOU_CHROMIUM: executablePath, JINDOU_FOLDER: folder } = process.env;
/** How long something that must come may take. */
const PATIENCE = 60_000;

const say = (line) => process.stdout.write(line + '\n');

async function post(path, body) {
  const reply = await fetch(api + path, { method: 'POST', body: JSON.stringify(body) });
  const text = await reply.text();
  assert.equal(reply.status, 200, `${path}: ${text}`);
  return JSON.parse(text);
}

/** Somebody in front of a browser, who notes what went wrong there. */
async function come(browser, people, options = {}) {
  const context = await browser.newContext({ locale: 'en-GB', ...options });
  const page = await context.newPage();
  const person = { page, hosts: new Set(), complaints: [] };
  page.setDefaultTimeout(PATIENCE);
  context.on('request', (request) => person.hosts.add(new URL(request.url()).host));
  page.on('pageerror', (error) => person.complaints.push(String(error)));
  people.push(person);
  return person;
}

async function logIn(page, user, address = '/login') {
  await page.goto(`${manager}/web${address}`);
  await page.getByLabel('User').fill(user);
  await page.getByLabel('Password').fill(user);
  await page.getByRole('button', { name: 'Log in' }).click();
  await page.getByRole('navigation').getByText(user, { exact: true }).waitFor();
}

/** Agrees to what a button asks, which says what will happen. `outcome` is `Started` for an action that continues in the background. */
async function agree(page, title, effect, outcome = 'Done') {
  const dialog = page.getByRole('dialog', { name: title, exact: true });
  await dialog.getByText(effect).waitFor();
  await dialog.getByRole('button').last().click();
  await page.getByRole('status').getByText(`${outcome}: ${title}`, { exact: true }).waitFor();
}

async function browse(main) {
  // Names lead nowhere: whatever the page asked for, nothing leaves the machine.
  const args = ['--host-resolver-rules=MAP * ~NOTFOUND , EXCLUDE 127.0.0.1'];
  const browser = await chromium.launch({ executablePath, args });
  const people = [];
  try {
    await main(browser, people);
  } catch (error) {
    for (const [place, { page }] of people.entries()) {
      const file = path.join(folder, `operator-${place}.png`);
      await page.screenshot({ path: file }).then(() => console.error(`see ${file}`), () => undefined);
    }
    throw error;
  } finally {
    await browser.close();
  }
}

/** Ends the program as `main` does. */
const run = (main) => browse(main).then(() => process.exit(0), (error) => {
  console.error(error);
  process.exit(1);
});

module.exports = { agree, come, logIn, post, run, say };
