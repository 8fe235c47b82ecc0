// The response of /manager/overview, which the first page shows.

import { useAsk } from './ask';
import type { Advice } from './ui/advice';
import type { Alarm } from './ui/alarms';
import type { AuditRow } from './ui/audit';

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

export const useOverview = () => useAsk<Overview>('/manager/overview', EVERY_MS);
