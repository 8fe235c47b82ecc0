// The demo assigns a fixed set of IDs to the names that users type, and reuses them. The page shows the names.

import type { Backend } from './backend';

const SUFFIX = '____demo';
/** Names that are older are loaded again when they are shown, because an ID may have a new owner. */
const AGE_MS_MAX = 3000;

export class Names {
  /** An evicted user or channel keeps its last name. */
  private readonly known = new Map<string, string>();
  /** The IDs that were shown without a name, and whether a load has ended since. */
  private readonly missing = new Map<string, boolean>();
  private requestedAt = Date.now();
  private isDue = false;

  constructor(private readonly backend: Backend, private readonly changed: () => void) {}

  /** Empty while it is loading. An ID without a name, such as a sender that a backend has chosen, stands for itself. */
  of(id: string): string {
    const name = this.backend.names.get(id) ?? this.known.get(id);
    if (name !== undefined) this.known.set(id, name);
    const isNew = name === undefined && id !== '' && !this.missing.has(id);
    if (isNew) this.missing.set(id, false);
    if (isNew || Date.now() - this.requestedAt > AGE_MS_MAX) void this.load();
    return name ?? (this.missing.get(id) ? id.replace(SUFFIX, '') : '');
  }

  private async load(): Promise<void> {
    // One request serves a whole render.
    if (this.isDue) return;
    this.isDue = true;
    await Promise.resolve();
    this.isDue = false;
    this.requestedAt = Date.now();
    const ids = [...this.missing.keys()];
    await this.backend.session().catch(() => undefined);
    for (const id of ids) this.missing.set(id, true);
    this.changed();
  }
}
