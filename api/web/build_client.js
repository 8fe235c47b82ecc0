// Builds dist/client: the sync client's npm package, and the single files that the client API serves.
import { execFileSync } from 'node:child_process';
import fs from 'node:fs';
import os from 'node:os';
import path from 'node:path';

const SOURCES = 'src/client';
/** An import or re-export, with its names and its module. */
const IMPORT = /^(?:import|export) (?:type )?\{([^}]*)\} from '\.\/(\w+)';\n/gm;
const EXPORTED_DECLARATION = /^export ((?:async )?(?:class|const|function|type) (\w+))/gm;

/** Apps copy sync.ts, so it must pass the checks of Vite's template and of `tsc --init`. iOS 15.0 has all of ES2021, but not of ES2022. */
const COMPILER_OPTIONS = [
  '--target', 'es2021', '--lib', 'es2021,dom', '--module', 'es2022', '--strict', '--erasableSyntaxOnly', '--verbatimModuleSyntax',
  '--noUnusedLocals', '--noUnusedParameters', '--noFallthroughCasesInSwitch', '--noUncheckedIndexedAccess', '--exactOptionalPropertyTypes',
];

const read = (name) => fs.readFileSync(path.join(SOURCES, `${name}.ts`), 'utf8');

/** The sources of the modules that `source` needs, each after its own dependencies. */
function dependencies(source, seen = new Set()) {
  return [...source.matchAll(IMPORT)].flatMap(([, , name]) => {
    if (seen.has(name)) return [];
    seen.add(name);
    return [...dependencies(read(name), seen), read(name)];
  });
}

/** Joins the modules, and exports only what the entry does. A bundler would drop the types and comments. */
function singleFile() {
  const entry = read('sync');
  const exported = new Set([...entry.matchAll(IMPORT)].flatMap(([, names]) => names.match(/\w+/g)));
  const inline = (source) => source
    .replace(IMPORT, '')
    .replace(EXPORTED_DECLARATION, (whole, declaration, name) => (exported.has(name) ? whole : declaration))
    .replace(/\n{3,}/g, '\n\n')
    .trim();
  return `${[entry, ...dependencies(entry)].map(inline).join('\n\n')}\n`;
}

/** The files, by their paths below dist/. */
export function clientFiles() {
  using folder = fs.mkdtempDisposableSync(path.join(os.tmpdir(), 'jindou-web-'));
  const source = path.join(folder.path, 'sync.ts');
  fs.writeFileSync(source, singleFile());
  execFileSync('node_modules/.bin/tsc', ['--ignoreConfig', '--declaration', ...COMPILER_OPTIONS, source], { stdio: 'inherit' });
  fs.copyFileSync(path.join(SOURCES, 'package.json'), path.join(folder.path, 'package.json'));
  return fs.readdirSync(folder.path).map((name) => [`client/${name}`, fs.readFileSync(path.join(folder.path, name))]);
}
