// Operators and the plugins of a cluster; see README.md here.
'use strict';
const assert = require('node:assert/strict');
const { agree, come, logIn, run, say } = require('./operators');

/** `JINDOU_PLUGIN` is a file, as large as they come, that is wk.test once it runs, and writes `tick` all the time. */
const { JINDOU_MANAGER: manager, JINDOU_PLUGIN: plugin } = process.env;
const NODE = 1001;

/** Picks a file for all nodes; gives the dialog that asks. */
async function pick(page, file, name) {
  await page.getByLabel(/^New plugin \(up to 256 MiB\)/).setInputFiles(file);
  await page.getByRole('button', { name: 'Install on all nodes …' }).click();
  return page.getByRole('dialog', { name: `Install ${name} on all nodes` });
}

const rows = (page, name, state) => page.getByRole('row').filter({ hasText: name }).filter({ hasText: state });

async function refuse(page) {
  const text = { mimeType: 'application/octet-stream', buffer: Buffer.from('MZ') };
  const named = await pick(page, { name: 'notes.txt', ...text }, 'notes.txt');
  await named.getByText('ends in .wkp').waitFor();
  assert.ok(await named.getByRole('button', { name: 'Install' }).isDisabled());
  await named.getByRole('button', { name: 'Cancel' }).click();
  const other = await pick(page, { name: 'other.wkp', ...text }, 'other.wkp');
  await other.getByRole('button', { name: 'Install' }).click();
  await other.getByRole('alert').getByText('not an executable for this machine').waitFor();
  await other.getByRole('button', { name: 'Cancel' }).click();
  say('held: a file that is no plugin gets one line');
}

async function install(page) {
  const dialog = await pick(page, plugin, 'test.wkp');
  await dialog.getByText('The plugin will run on every node that accepts it').waitFor();
  await dialog.getByRole('button', { name: 'Install' }).click();
  await page.getByRole('status').getByText('installed').nth(1).waitFor();
  await rows(page, 'wk.test', 'running').nth(1).waitFor();
  const bad = { name: 'bad.wkp', mimeType: 'text/plain', buffer: Buffer.from('#!/bin/sh\necho no key >&2\nexit 3\n') };
  await (await pick(page, bad, 'bad.wkp')).getByRole('button', { name: 'Install' }).click();
  await rows(page, 'bad.wkp', 'failing').filter({ hasText: 'exit status: 3; no key' }).nth(1).waitFor();
  say('held: a plugin goes to all nodes, each says so, and one that fails says why');
}

async function lookAfter(page) {
  const panel = page.getByRole('complementary');
  await page.goto(`${manager}/web/data/plugin?open=${NODE}/wk.test`);
  const ticks = panel.getByRole('log').getByText('tick');
  await ticks.first().waitFor();
  await ticks.nth(await ticks.count() + 1).waitFor();
  say('held: what a plugin writes is shown while it writes');

  await panel.getByLabel('greeting').fill('hello');
  await panel.getByLabel('key').fill('hush');
  await panel.getByRole('button', { name: 'Save …' }).click();
  await agree(page, `Configure wk.test on node ${NODE}`, 'receives the new settings immediately');
  await page.waitForFunction(() => document.querySelector('.panel [type=password]').value === '******');
  assert.equal(await panel.getByLabel('greeting').inputValue(), 'hello');
  await panel.getByRole('button', { name: 'Restart …' }).click();
  await agree(page, `Restart wk.test on node ${NODE}`, 'will restart immediately');
  await rows(page, 'wk.test', 'running').nth(1).waitFor();
  await page.goto(`${manager}/web/data/plugin?open=${NODE}/bad.wkp`);
  await panel.getByRole('button', { name: 'Uninstall …' }).click();
  await agree(page, `Uninstall bad.wkp on node ${NODE}`, 'its file deleted from this node');
  await rows(page, 'bad.wkp', String(NODE)).waitFor({ state: 'detached' });
  assert.equal(await rows(page, 'bad.wkp', 'failing').count(), 1);
  say('held: an operator sets, restarts and uninstalls plugins');
}

async function bind(page) {
  await page.goto(`${manager}/web/data/ai`);
  const give = page.getByRole('button', { name: 'Bind user to plugin …' });
  assert.ok(await give.isDisabled());
  await page.getByLabel('User', { exact: true }).fill('robot');
  await page.getByLabel('User', { exact: true }).press('Enter');
  await page.getByRole('combobox', { name: 'Plugin' }).selectOption('wk.test');
  await give.click();
  await agree(page, 'Bind robot to plugin wk.test', 'The plugin will receive messages sent to this user');
  await rows(page, 'robot', 'running').getByRole('button', { name: 'Unbind …' }).click();
  await agree(page, 'Unbind robot from plugin wk.test', 'no longer receive messages');
  await page.getByText('No plugin bindings.').waitFor();
  await page.goto(`${manager}/web/audit`);
  await page.getByText('installed a plugin').first().waitFor();
  say('held: a user is given to a plugin, and taken away');
}

async function main(browser, people) {
  const { page } = await come(browser, people);
  await logIn(page, 'admin');
  await page.goto(`${manager}/web/data/plugin`);
  await refuse(page);
  await install(page);
  await lookAfter(page);
  await bind(page);

  const phone = await come(browser, people, { locale: 'zh-CN', colorScheme: 'dark', viewport: { width: 360, height: 740 } });
  await phone.page.goto(`${manager}/web/login`);
  for (const name of ['username', 'password']) await phone.page.locator(`[name="${name}"]`).fill('reader');
  await phone.page.getByRole('button', { name: '登录' }).click();
  await phone.page.getByRole('button', { name: '菜单' }).click();
  await phone.page.getByRole('link', { name: '插件', exact: true }).click();
  await rows(phone.page, 'wk.test', '运行中').first().waitFor();
  const button = phone.page.getByRole('button', { name: '安装到所有节点…' });
  await button.getByText('pluginInstall:w').waitFor();
  assert.ok(await button.isDisabled());
  for (const address of ['plugin', `plugin?open=${NODE}/wk.test`, 'ai']) {
    await phone.page.goto(`${manager}/web/data/${address}`);
    await phone.page.getByRole('heading', { level: 1 }).waitFor();
    assert.equal(await phone.page.evaluate(() => document.documentElement.scrollWidth), 360, address);
  }
  say('held: a reader on a phone looks, and cannot install');
  for (const person of people) {
    assert.deepEqual(person.complaints, []);
    assert.deepEqual([...person.hosts], [new URL(manager).host]);
  }
}

run(main);
