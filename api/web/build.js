// Builds dist/ from src/, a folder for each page. `node build.js --check` only compares: CI runs it, so what is
// committed and embedded in the binary is what the sources give.
import { build } from 'esbuild';
import fs from 'node:fs';
import path from 'node:path';
import { fileURLToPath } from 'node:url';
import { clientFiles } from './build_client.js';

process.chdir(path.dirname(fileURLToPath(import.meta.url)));

/** Each is src/NAME/main.ts or main.tsx, the CSS that it imports, and the files of src/NAME/static beside it. */
const PAGES = ['demo', 'manager'];

/** The licences of the packages that a bundle holds. */
function licences(metafile) {
  const packages = Object.keys(metafile.inputs).map((file) => /^node_modules\/((?:@[^/]+\/)?[^/]+)/.exec(file)?.[1]);
  return [...new Set(packages.filter(Boolean))].sort().map((name) => {
    const folder = path.join('node_modules', name);
    const { version, license } = JSON.parse(fs.readFileSync(path.join(folder, 'package.json'), 'utf8'));
    const file = fs.readdirSync(folder).find((entry) => /^licen[cs]e/i.test(entry));
    const text = file ? fs.readFileSync(path.join(folder, file), 'utf8').trim() : '';
    return `${name} ${version}, ${license}\n${text && `\n${text}\n`}`;
  }).join('\n----\n\n').replaceAll('\r\n', '\n');
}

/** What the server calls a file's contents (api/src/protocol/static_file.rs): size and FNV-1a. */
function tag(bytes) {
  let hash = 0xcbf29ce484222325n;
  for (const byte of bytes) hash = BigInt.asUintN(64, (hash ^ BigInt(byte)) * 0x100000001b3n);
  return `${bytes.length.toString(16)}-${hash.toString(16).padStart(16, '0')}`;
}

/** Names files with their tags where a page asks for them with `?v`, so that browsers keep them until they change. */
function versioned(html, made) {
  const text = html.toString().replace(/([\w.]+)\?v"/g, (_, name) => `${name}?v=${tag(made.get(name))}"`);
  return Buffer.from(text);
}

/** The files of a page, by their paths below dist/. */
async function files(page) {
  const { outputFiles, metafile } = await build({
    entryPoints: [`./src/${page}/main`],
    outdir: 'out',
    bundle: true,
    minify: true,
    write: false,
    metafile: true,
    target: 'es2022',
    charset: 'utf8',
    legalComments: 'none',
    // The SDK writes messages to the console.
    drop: ['console'],
    define: { global: 'globalThis' },
    logLevel: 'warning',
  });
  const folder = `src/${page}/static`;
  const made = new Map(fs.readdirSync(folder).map((name) => [name, fs.readFileSync(path.join(folder, name))]));
  for (const file of outputFiles) made.set(`app${path.extname(file.path)}`, Buffer.from(file.contents));
  made.set('licences.txt', Buffer.from(licences(metafile)));
  made.set('index.html', versioned(made.get('index.html'), made));
  return [...made].map(([name, bytes]) => [path.join(page, name), bytes]);
}

const made = new Map([...(await Promise.all(PAGES.map(files))).flat(), ...clientFiles()]);

if (process.argv.includes('--check')) {
  const there = fs.readdirSync('dist', { recursive: true }).filter((name) => fs.statSync(path.join('dist', name)).isFile());
  const stale = [...made].filter(([name, bytes]) => !there.includes(name) || !fs.readFileSync(path.join('dist', name)).equals(bytes));
  const names = [...stale.map(([name]) => name), ...there.filter((name) => !made.has(name))];
  if (names.length) {
    console.error(`api/web/dist is out of date (${names.join(', ')}): run \`npm ci && npm run build\` in api/web`);
    process.exit(1);
  }
} else {
  fs.rmSync('dist', { recursive: true, force: true });
  for (const [name, bytes] of made) {
    fs.mkdirSync(path.dirname(path.join('dist', name)), { recursive: true });
    fs.writeFileSync(path.join('dist', name), bytes);
  }
}
