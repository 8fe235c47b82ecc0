// Steps of manager_pages.js: alarms, advice, settings, backups, long IDs and language.
'use strict';
const assert = require('node:assert/strict');
const { say } = require('./operators');

const { JINDOU_MANAGER: manager, JINDOU_DYING: dying } = process.env;

const open = (page, name) => page.getByRole('navigation').getByRole('link', { name, exact: true }).click();

async function settingsAndBackups(page) {
  await open(page, 'Overview');
  await page.getByRole('region', { name: 'Configuration advice' }).getByRole('link', { name: 'clientTls' }).click();
  const settings = page.getByRole('region', { name: 'Effective settings' });
  await settings.getByRole('row', { name: /^clientTls none/ }).waitFor();
  await page.getByRole('searchbox', { name: 'Setting' }).fill('auth.users');
  await page.keyboard.press('Enter');
  await settings.getByRole('row', { name: 'auth.users *** environment' }).waitFor();
  await page.getByRole('searchbox', { name: 'Setting' }).fill('nodeid');
  await page.keyboard.press('Enter');
  await settings.getByRole('row', { name: /^cluster\.nodeId .*\d/ }).waitFor();
  await open(page, 'Backups');
  await page.getByRole('region', { name: 'Backups' }).getByRole('cell', { name: 'full', exact: true }).first().waitFor();
  await page.getByRole('heading', { name: /^Restorable up to .* GMT/ }).waitFor();
  await page.getByText(/^jindou restore --from \S+ --at \d{4}-\S+[+-]\d\d:\d\d$/).waitFor();
  say('held: advice leads to the settings, which hide secrets; backups are listed');
}

async function longIds(page, post) {
  const [from, to] = ['0b9d6c2e-8f4a-4d0b-9c6e-d8a4b0c9e6d2', 'd4e8a0b6-2c9d-4e8b-a6d0-9b8c4e2a6d0b'];
  await post('/message/send', { from_uid: from, channel_id: to, channel_type: 1, payload: 'aGk=' });
  await page.goto(`${manager}/web/data/message?from_uid=${from}`);
  const links = page.getByRole('row').getByRole('link', { name: from });
  await links.nth(1).waitFor();
  const isWhole = await links.evaluateAll((all) => all.map((link) => {
    const [text, cell] = [link, link.closest('td')].map((element) => element.getBoundingClientRect());
    return text.right <= cell.right && text.bottom <= cell.bottom + 2;
  }));
  assert.deepEqual(isWhole, [true, true]);
  say('held: long IDs are not truncated');
}

async function errorsAreTranslated(english, chinese) {
  const errors = ['slots 3, 19: 获取频道所在节点失败！', 'slot 4: server is busy'];
  for (const [page, text] of [
    [english, 'slots 3, 19: the slot has no leader · slot 4: server is busy'],
    [chinese, '槽位 3, 19: 获取频道所在节点失败！ · 槽位 4: 服务器繁忙'],
  ]) {
    await page.route('**/cluster/devices*', (route) => route.fulfill({ json: { data: [], errors } }));
    await page.goto(`${manager}/web/data/device`);
    await page.getByText(text).waitFor();
  }
  say('held: errors appear in the language of the page');
}

/** Changes some responses, as a loss of quorum or a hung node would. */
async function partialResults(page) {
  const unknown = 'Unknown: the data is not fully available.';
  let removed = false;
  await page.route('**/manager/overview', async (route) => {
    const overview = await (await route.fetch()).json();
    overview.nodes[0].differing = ['cluster.slotReplicaCount'];
    await route.fulfill({ json: { ...overview, changes: null, removed } });
  });
  await page.goto(`${manager}/web/`);
  await page.getByText(/^Further node failures tolerated: \d/).waitFor();
  await page.locator('section.block', { hasText: 'Recent admin actions' }).getByText(unknown).waitFor();
  await page.getByText(/^Node \d+ differs from other nodes in cluster\.slotReplicaCount/).waitFor();
  removed = true;
  await page.reload();
  await page.getByRole('heading', { name: 'This node was removed' }).waitFor();
  assert.equal(await page.getByText('Safe to stop?').count(), 0);
  await page.route('**/cluster/audit*', (route) => route.fulfill({ status: 400, json: { msg: 'timed out' } }));
  await open(page, 'Audit log');
  await page.getByRole('region', { name: 'Audit log' }).getByText(unknown).waitFor();
  const connections = [{ id: 1, uid: 'prompt', ip: '127.0.0.1', port: 1, uptime: '1s', idle: '1s', device: 'APP' }];
  await page.route('**/connz*', async (route) => {
    if (!route.request().url().includes(`node_id=${dying}`)) await route.fulfill({ json: { connections, total: 1 } });
  });
  await open(page, 'Connections');
  await page.getByRole('link', { name: 'prompt' }).first().waitFor();
  await page.unrouteAll({ behavior: 'ignoreErrors' });
  say('held: missing data is unknown instead of empty, and a hung node delays no other');
}

async function deadNode(page) {
  const [response] = await Promise.all([page.waitForResponse(/\/manager\/samples.*threads/), open(page, 'Machines')]);
  assert.ok((await response.json()).errors.some(({ node_id }) => node_id === dying));
  await page.getByRole('figure').filter({ hasText: 'Memory' }).getByTitle(dying, { exact: true }).waitFor();
  await open(page, 'Overview');
  const alarms = page.getByRole('region', { name: 'Alarms' }).getByRole('listitem');
  await alarms.filter({ hasText: new RegExp(`Node ${dying} unreachable.*\\d\\d:\\d\\d – ongoing`) }).waitFor();
  say('held: a dead node raises an alarm and stays in the charts');
}

module.exports = { deadNode, errorsAreTranslated, longIds, partialResults, settingsAndBackups };
