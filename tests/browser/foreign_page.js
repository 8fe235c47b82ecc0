// Sends requests from a page, as a hostile site would, and prints what that page can read of each response.
// tests/guide/outsider.py passes the job on standard input.
'use strict';
const fs = require('node:fs');
const { chromium } = require('playwright-core');

/** Runs in the page. Neither mode needs a preflight for GET or POST, so the server gets both requests. */
async function fetchAll({ base, requests }) {
  const responses = [];
  for (const { method, target, body } of requests) {
    const send = (mode) => fetch(base + target, { method, mode, body: body || null, cache: 'no-store' });
    await send('no-cors').catch(() => {});
    responses.push(await send('cors').then(
      async (response) => ({ status: response.status, text: await response.text() }),
      () => ({ status: 0, text: '' }),
    ));
  }
  return responses;
}

async function main() {
  const job = JSON.parse(fs.readFileSync(0, 'utf8'));
  const rules = Object.entries(job.names).map(([name, address]) => `MAP ${name} ${address}`);
  const args = ['--disable-background-networking', `--host-resolver-rules=${rules.join(',')}`];
  const browser = await chromium.launch({ executablePath: process.env.JINDOU_CHROMIUM, args });
  try {
    const page = await browser.newPage();
    await page.goto(job.page);
    // Fails if the browser itself keeps this page from the server.
    await page.evaluate((base) => fetch(`${base}/health`, { mode: 'no-cors' }).then(() => {}), job.base);
    process.stdout.write(JSON.stringify(await page.evaluate(fetchAll, job)));
  } finally {
    await browser.close();
  }
}

main().catch((error) => {
  console.error(error);
  process.exitCode = 1;
});
