// Steps of manager_pages.js: the overview, failed requests, settings, backups, phones, long IDs and language.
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
  const errors = ['slots 3, 19: 获取频道所在节点失败！', 'slot 4: server is busy', 'slot not found'];
  for (const [page, text] of [
    [english, 'slots 3, 19: the slot has no leader · slot 4: server is busy · slot not found'],
    [chinese, '槽位 3, 19: 获取频道所在节点失败！ · 槽位 4: 服务器繁忙 · 槽位不存在'],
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

/** Serves the real overview, as `change` has modified it. */
const changeOverview = (page, change) => page.route('**/manager/overview', async (route) => {
  const overview = await (await route.fetch()).json();
  change(overview);
  await route.fulfill({ json: overview });
});

async function overviewFollowsTheData(page) {
  const verdict = page.locator('.verdict');
  const show = async (nodes, fields, ...texts) => {
    await changeOverview(page, (overview) => Object.assign(overview, {
      slots: { count: 64, led: 64, replicated: 64, moving: 0 }, tolerates: { nodes: 0 }, alarms: [], overloaded: [], throttled: [], errors: [],
      nodes: nodes.map((node, place) => ({ id: String(place + 1), online: true, since: null, stop: null, ...node })),
    }, fields));
    await page.goto(`${manager}/web/`);
    for (const text of texts) await verdict.getByText(text).waitFor();
    const shown = { text: await verdict.innerText(), classes: await verdict.getAttribute('class') };
    await page.unrouteAll({ behavior: 'ignoreErrors' });
    return shown;
  };
  assert.equal((await show([{}, {}], {}, 'but the cluster tolerates no node failure')).classes, 'verdict busy');

  // The outage record dates from an earlier outage.
  const healing = { state: 'waiting', since: Date.UTC(2020, 0, 15) / 1000, seconds: 1740, replicas: 17 };
  const offline = { online: false, since: Date.UTC(2020, 5, 15), healing };
  await show([{}, {}, offline], {}, /offline since 1\d Jun/, 'Healing starts in 29 min', 'Users are still served');
  const alarms = [{ kind: 'writes_blocked', critical: true, node_id: null, start: 1, end: null, reported_by: ['1'] }];
  assert.doesNotMatch((await show([{}, {}, offline], { alarms }, 'Node 3 has been offline')).text, /still served/);
  const slots = { count: 64, led: 0, replicated: 0, moving: 0 };
  const isolated = await show([{}, offline, offline], { slots, tolerates: undefined }, 'the others may still be serving');
  assert.doesNotMatch(isolated.text, /still served|under-replicated/);
  say('held: the overview promises only what its data shows');
}

async function failedRequests(page) {
  await page.goto(`${manager}/web/`);
  await page.getByRole('region', { name: 'Now' }).waitFor();
  await page.route('**/manager/overview', (route) => route.abort());
  await page.getByRole('heading', { name: 'The state of the cluster is unknown.' }).waitFor();
  assert.equal(await page.locator('.state.good, .verdict.good, .figures').count(), 0);

  await page.goto(`${manager}/web/cluster/nodes?open=${dying}`);
  const dotColour = () => page.locator('.state.good').first().evaluate((state) => getComputedStyle(state, '::before').color);
  const green = await dotColour();
  await page.route('**/cluster/nodes', (route) => route.abort());
  await page.getByRole('alert').filter({ hasText: 'Retrying. The data below is outdated.' }).waitFor();
  assert.notEqual(await dotColour(), green);

  const dialog = page.getByRole('dialog');
  await page.route('**/drain', (route) => route.abort());
  await page.getByRole('button', { name: 'Drain …' }).click();
  await dialog.getByText('The node is not responding.', { exact: true }).waitFor();
  await page.route('**/manager/plan/**', (route) => route.fulfill({ json: { plan: [], possible: true, why_not: null } }));
  await dialog.getByRole('button', { name: 'Try again' }).click();
  await dialog.getByRole('button', { name: 'Drain', exact: true }).click();
  await dialog.getByText('The action may still have taken effect.').waitFor();
  assert.doesNotMatch(await dialog.innerText(), /Retrying/);
  await dialog.getByRole('button', { name: 'Cancel' }).click();

  // A further page of a list is retried too.
  const device = (uid) => ({ uid, device_flag: 0, device_level: 0, created_at: 1, updated_at: 1 });
  await page.route('**/cluster/devices*', (route) => {
    const isFirst = !route.request().url().includes('offset_created_at');
    return route.fulfill({ json: { data: [device(isFirst ? 'first' : 'second')], more: Number(isFirst) } });
  });
  await page.route('**/cluster/devices*offset_created_at*', (route) => route.abort(), { times: 1 });
  await open(page, 'Devices');
  await page.getByRole('link', { name: 'second' }).waitFor();

  await page.route('**/plugin/bind*', (route) => route.fulfill({ json: [{ uid: 'bot', plugin_no: 'echo' }] }));
  await page.route('**/manager/plugins*', (route) => route.fulfill({ json: { data: [], errors: [{ node_id: dying }] } }));
  await open(page, 'Plugin bindings');
  await page.getByRole('row', { name: /^bot echo unknown/ }).waitFor();
  await page.unrouteAll({ behavior: 'ignoreErrors' });
  say('held: a failed request is retried where the page says so, and old data does not look current');
}

/** `page` is in Chinese. */
async function phoneKeepsTheEssentials(page) {
  const ban = { time: Date.now(), user: 'op', address: '', act: 'channel_ban', target: 'channel town (2)', detail: '', ok: false };
  const data = [{ ...ban, id: '2', msg: 'server is busy' }, { ...ban, id: '1', msg: 'context deadline exceeded' }];
  await page.route('**/cluster/audit*', (route) => route.fulfill({ json: { data } }));
  await page.goto(`${manager}/web/audit`);
  for (const name of [/^失败 封禁了频道/, /^结果未知 封禁了频道/]) await page.getByRole('cell', { name }).waitFor();

  await page.goto(`${manager}/web/data/message?channel_id=town&channel_type=2`);
  await page.getByRole('row', { name: /ann town .*\d\d:\d\d.*<img/ }).waitFor();

  const connections = [{ id: 1, uid: 'ann', ip: '127.0.0.1', port: 1, uptime: '1s', idle: '1s', device: 'APP', in_msgs: 7, out_msgs: 9 }];
  await page.route('**/connz*', (route) => route.fulfill({ json: { connections, total: 1 } }));
  await page.goto(`${manager}/web/data/connection?open=${dying}-1`);
  await page.locator('.facts div').filter({ hasText: /^上行消息7$/ }).waitFor();
  await page.unrouteAll({ behavior: 'ignoreErrors' });
  say('held: a phone shows failed actions, and the time and channel of a message');
}

async function timesAreLocal(page) {
  const entry = { term: 1, cmd: 'entry', data: '1 commands, 9 bytes', time_format: '2001-02-03 04:05:06' };
  // An older release sends only the text.
  const logs = [{ ...entry, index: 2, time_ms: Date.UTC(2020, 5, 15) }, { ...entry, index: 1 }];
  await page.route('**/cluster/logs*', (route) => route.fulfill({ json: { logs, applied: 2, more: 0 } }));
  await page.goto(`${manager}/web/cluster/log`);
  for (const name of [/^1\d Jun/, '2001-02-03 04:05:06 (node time)']) await page.getByRole('cell', { name }).waitFor();
  await page.unrouteAll({ behavior: 'ignoreErrors' });
  say('held: a time is local, or marked as the node\'s');
}

async function differingSettings(page) {
  await changeOverview(page, (overview) => (overview.nodes[0].differing = ['auth.users']));
  await page.route('**/cluster/info', (route) => route.fulfill({ json: { slotReplicaCount: 3, nodes: [{ status: 3 }] } }));
  await page.goto(`${manager}/web/`);
  await page.getByRole('link', { name: 'Compare settings' }).click();
  const rows = page.getByRole('region', { name: 'Effective settings' }).getByRole('row');
  await rows.filter({ hasText: /^auth\.users.*differs on node \d+/ }).waitFor();
  assert.equal(await rows.count(), 2);
  await page.locator('.facts div').filter({ hasText: /^Replicas per slot1$/ }).waitFor();
  await page.unrouteAll({ behavior: 'ignoreErrors' });
  say('held: the notice about differing settings leads to exactly those');
}

async function deadNode(page) {
  const [response] = await Promise.all([page.waitForResponse(/\/manager\/samples.*threads/), open(page, 'Machines')]);
  assert.ok((await response.json()).errors.some(({ node_id }) => node_id === dying));
  await page.getByRole('figure').filter({ hasText: 'Memory' }).getByTitle(dying, { exact: true }).waitFor();
  await open(page, 'Overview');
  const alarms = page.getByRole('region', { name: 'Alarms' }).getByRole('listitem');
  await alarms.filter({ hasText: new RegExp(`Node ${dying} unreachable.*\\d\\d:\\d\\d – ongoing`) }).waitFor();
  await page.getByText('Its replicas cannot be rebuilt: there is no spare node.').waitFor();
  await page.getByText('Users are still served by the other nodes').waitFor();
  say('held: a dead node raises an alarm and stays in the charts');
}

module.exports = {
  deadNode, differingSettings, errorsAreTranslated, failedRequests, longIds, overviewFollowsTheData, partialResults, phoneKeepsTheEssentials,
  settingsAndBackups, timesAreLocal,
};
