// Runs the programs of the manual, changing only their ports.
'use strict';
const assert = require('node:assert/strict');
const { spawn } = require('node:child_process');
const fs = require('node:fs');
const path = require('node:path');
const readline = require('node:readline');
const { holds } = require('./person.js');

const { JINDOU_API: api, JINDOU_CLIENT_API: clientApi, JINDOU_WS: ws, JINDOU_DEMO: backend, JINDOU_REPOSITORY: repository } = process.env;
const PORTS = { 3000: backend, 8080: backend, 5001: api, 5002: clientApi, 5200: ws };
const folder = fs.mkdtempSync(path.join(process.env.JINDOU_FOLDER, 'manual-'));

/** The first code block of a page of docs/develop that contains `text`. */
function codeOf(page, text) {
  const blocks = fs.readFileSync(path.join(repository, 'docs/develop', page), 'utf8').matchAll(/^```\w+\n(.*?)^```$/gms);
  const code = blocks.map(([, block]) => block).find((block) => block.includes(text));
  assert.ok(code, `${page} has no ${text}`);
  return code.replace(/\b(3000|8080|5001|5002|5200)\b/g, (port) => new URL(PORTS[port]).port);
}

const save = (name, code) => fs.writeFileSync(path.join(folder, name), code);

/** Resolves, once the program listens, to a growing list of the JSON objects that it prints. */
async function startServer(name, variables = {}) {
  const server = spawn(process.execPath, [name], { cwd: folder, env: { ...process.env, ...variables }, stdio: ['ignore', 'pipe', 'inherit'] });
  process.on('exit', () => server.kill());
  // By default, the signal of a timeout ends this process without that event.
  process.on('SIGTERM', () => process.exit(1));
  const printed = [];
  readline.createInterface({ input: server.stdout }).on('line', (line) => line.startsWith('{') && printed.push(JSON.parse(line)));
  await holds(`${name} listens`, () => fetch(backend));
  return printed;
}

module.exports = { codeOf, folder, repository, save, startServer };
