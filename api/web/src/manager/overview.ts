// What the first page shows. A node of the release before has no route for it: then the page gathers what there is.

import { useState } from 'preact/hooks';
import { call, type Problem } from './api';
import { handled, useAsk, useRounds } from './ask';
import type { Advice } from './ui/advice';
import type { Alarm } from './ui/alarms';
import type { AuditRow } from './ui/audit';
import type { Slot } from './ui/slot-map';

/** Older releases lack the optional fields. */
type Disk = {
  size: number;
  free: number;
  used: number;
  full_in_s: number | null;
  growth_per_day?: number | null;
  reserve?: number | null;
  purge_lag_s?: number | null;
};

/** What only the node itself can tell: one that is away has none of it. */
type Own = {
  version: string;
  leads: number;
  replicas: number;
  connections: number | null;
  users: number | null;
  sends_per_s: number | null;
  ack_p50_us: number | null;
  ack_p99_us: number | null;
  disk: Disk | null;
  memory: number | null;
  cpu_percent: number | null;
};

export type Healing = { state: string; since: number; replicas: number; seconds?: number; reason?: string };
export type Tolerance = { nodes: number; zones?: number };

export type NodeRow = Partial<Own> & {
  hold?: 'active' | 'too_late';
  zone?: string;
  volatile?: string[];
  differing?: string[];
  healing?: Healing;
  id: string;
  addr: string;
  online: boolean;
  /** Since when it runs, or is away. */
  since: number | null;
  lag_entries: number | null;
  lag_since: number | null;
  stop: { safe: boolean; reasons: string[] } | null;
};

export type Failure = { node_id: string; time: number; level: 'warn' | 'error'; text: string; count: number };
export type Hot = { channel_id: string; channel_type: number; messages_per_s: number; node_id: string };
export type Throttled = { channel_id: string; channel_type: number; backlog_age_ms: number; node_id: string };
export type Overloaded = { node_id: string; wait_ms: number; busy_connections: number; users: string[] };

export type Overview = {
  time: number;
  version: string;
  slots: { count: number; led: number; replicated: number; moving: number };
  nodes: NodeRow[];
  failures: Failure[];
  hot: Hot[];
  /** These four are absent when a node of an older release responds. */
  throttled?: Throttled[];
  overloaded?: Overloaded[];
  alarms?: Alarm[];
  advice?: Advice[];
  /** Absent without a quorum. */
  tolerates?: Tolerance;
  relabelling?: boolean;
  removed?: boolean;
  /** Null while the audit log is unavailable. */
  changes: AuditRow[] | null;
  errors: unknown[];
};

const EVERY_MS = 5000;

type OlderNode = { id: number; cluster_addr: string; online?: number; app_version?: string };
/** Whether the replicas of all slots allow a node to stop. */
function stop(id: number, slots: Slot[], isOnline: (id: number) => boolean): NonNullable<NodeRow['stop']> {
  const reasons = new Set<string>();
  for (const { replicas } of slots.filter((slot) => slot.replicas.includes(id))) {
    const left = replicas.filter((other) => other !== id && isOnline(other)).length;
    if (replicas.length === 1) reasons.add('last_replica');
    else if (left <= replicas.length / 2) reasons.add('would_lose_majority');
  }
  return { safe: reasons.size === 0, reasons: [...reasons] };
}

async function gather(signal: AbortSignal): Promise<Overview> {
  const [{ data: nodes }, { data: slots }] = await Promise.all([
    call<{ data: OlderNode[] }>('/cluster/nodes', { signal }),
    call<{ data: Slot[] }>('/cluster/allslot', { signal }),
  ]);
  const isOnline = (id: number) => nodes.some((node) => node.id === id && node.online === 1);
  const errors: Overview['errors'] = [];
  const rows = await Promise.all(nodes.map(async ({ id, cluster_addr, app_version }): Promise<NodeRow> => {
    const asked = isOnline(id) ? call<{ total: number }>(`/connz?node_id=${id}&limit=1`, { signal }) : undefined;
    const connections = await asked?.catch((error: Problem) => void errors.push({ node_id: String(id), msg: error.message }));
    return {
      id: String(id),
      addr: cluster_addr,
      online: isOnline(id),
      since: null,
      version: app_version ?? '',
      leads: slots.filter((slot) => slot.leader_id === id).length,
      replicas: slots.filter((slot) => slot.replicas.includes(id)).length,
      lag_entries: null,
      lag_since: null,
      connections: connections?.total ?? null,
      users: null,
      sends_per_s: null,
      ack_p50_us: null,
      ack_p99_us: null,
      disk: null,
      memory: null,
      cpu_percent: null,
      // Of a slot without a leader nobody knows who holds it.
      stop: slots.every((slot) => slot.leader_id) ? stop(id, slots, isOnline) : null,
    };
  }));
  const count = {
    count: slots.length,
    led: slots.filter((slot) => slot.leader_id).length,
    replicated: slots.filter((slot) => slot.replicas.every(isOnline)).length,
    moving: slots.filter((slot) => slot.status === 2).length,
  };
  return { time: Date.now(), version: '', slots: count, nodes: rows, failures: [], hot: [], changes: null, errors };
}

/** The overview, and whether the node is too old to give all of it. */
export function useOverview(): { data: Overview | undefined; problem: Problem | undefined; isOlder: boolean } {
  const { data, problem } = useAsk<Overview>('/manager/overview', EVERY_MS);
  const isOlder = problem?.status === 404;
  const [gathered, setGathered] = useState<{ data?: Overview; problem?: Problem }>({});
  useRounds(async (signal) => {
    if (!isOlder) return 0;
    try {
      setGathered({ data: await gather(signal) });
    } catch (error) {
      if (signal.aborted) return 0;
      setGathered((before) => ({ ...before, problem: handled(error, { isRetried: true, isStale: !!before.data }) }));
    }
    return EVERY_MS;
  }, String(isOlder));
  return isOlder ? { data: gathered.data, problem: gathered.problem, isOlder } : { data, problem, isOlder };
}
