// The nodes of the cluster, and the colour of each.

import { effect, signal } from '@preact/signals';
import { call, login } from './api';
import { path } from './router';

/** Their ids, in order. */
export const nodes = signal<string[]>([]);
/** Those of them that answer. */
export const online = signal<string[]>([]);

/** Values of a node's `status`. */
export const [LEAVING, DRAINED] = [4, 5];

/** As many as app.css has: `--node-0` and on. */
const COLOURS = 8;

/** The colour of a node; without an id, that of all together. */
export function nodeColour(id: string): string {
  if (!id) return 'var(--accent)';
  const place = nodes.value.indexOf(id);
  return place < 0 ? 'var(--muted)' : `var(--node-${place % COLOURS})`;
}

/** One may join, or go, while somebody looks. */
const EVERY_MS = 60_000;
const RETRY_MS = 3000;
let timer = 0;

/** Whoever shows them draws anew only when there are others. */
function tell(all: typeof nodes, ids: string[]): void {
  if (all.peek().join() !== ids.join()) all.value = ids;
}

async function learn(): Promise<void> {
  clearTimeout(timer);
  if (!login.peek() || document.hidden) return;
  let wait = EVERY_MS;
  try {
    const { data } = await call<{ data: { id: number; online?: number }[] }>('/cluster/simpleNodes');
    const all = data.toSorted((a, b) => a.id - b.id);
    tell(nodes, all.map(({ id }) => String(id)));
    tell(online, all.filter((node) => node.online).map(({ id }) => String(id)));
  } catch {
    wait = RETRY_MS;
  }
  clearTimeout(timer);
  timer = window.setTimeout(learn, wait);
}

document.addEventListener('visibilitychange', () => void learn());
// Also on each page: it may be about one that has just gone.
effect(() => {
  if (login.value && path.value) void learn();
});
