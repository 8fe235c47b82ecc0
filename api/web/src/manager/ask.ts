// Answers of the node in components: kept while new ones are under way, asked for again while somebody looks.

import { signal } from '@preact/signals';
import { useEffect, useRef, useState } from 'preact/hooks';
import { call, type Problem } from './api';

/** Answers that are shown at once when somebody comes back to a page. */
const KEPT_MAX = 40;
const kept = new Map<string, unknown>();

function keep(path: string, answer: unknown): void {
  kept.delete(path);
  kept.set(path, answer);
  const oldest = kept.keys().next();
  if (kept.size > KEPT_MAX && !oldest.done) kept.delete(oldest.value);
}

/** Counts what somebody did here: all that is shown is asked for again. */
export const acts = signal(0);

/** A node that did not answer is asked again after so long. */
const RETRY_MS = 5000;
const isAway = (error: unknown) => (error as Problem).status === 0;

/** Adds what the caller does about a failure, so that the page can say it. */
export const handled = (error: unknown, how: Pick<Problem, 'isRetried' | 'isStale'>): Problem => Object.assign(error as Problem, how);

/**
 * Runs `round` now and whenever `what` changes or somebody has acted, and again after as many ms as it gives, unless that is
 * 0. A hidden tab asks nothing: what was due meanwhile is done when somebody looks again.
 */
export function useRounds(round: (signal: AbortSignal) => Promise<number>, what: string): () => void {
  const now = useRef(() => {});
  const count = acts.value;
  useEffect(() => {
    const ended = new AbortController();
    let timer = 0;
    let isDue = false;
    const run = async () => {
      clearTimeout(timer);
      isDue = document.hidden;
      if (isDue) return;
      const wait = await round(ended.signal);
      if (wait && !ended.signal.aborted) timer = window.setTimeout(run, wait);
    };
    const onShown = () => {
      if (isDue) void run();
    };
    now.current = () => void run();
    document.addEventListener('visibilitychange', onShown);
    void run();
    return () => {
      ended.abort();
      clearTimeout(timer);
      document.removeEventListener('visibilitychange', onShown);
    };
  }, [what, count]);
  return () => now.current();
}

export type Asked<T> = {
  /** The last answer, also when the newest attempt failed. */
  data: T | undefined;
  problem: Problem | undefined;
  isBusy: boolean;
};

/** Asks for a path, and again `everyMs` after each answer. */
export function useAsk<T>(path: string | null, everyMs = 0): Asked<T> {
  const fromBefore = path === null ? undefined : (kept.get(path) as T | undefined);
  const [state, setState] = useState<Asked<T> & { path: string | null }>({ path, data: fromBefore, problem: undefined, isBusy: true });
  useRounds(async (signal) => {
    if (path === null) {
      setState({ path, data: undefined, problem: undefined, isBusy: false });
      return 0;
    }
    setState((before) => ({ ...before, isBusy: true }));
    try {
      const data = await call<T>(path, { signal });
      keep(path, data);
      setState({ path, data, problem: undefined, isBusy: false });
      return everyMs;
    } catch (error) {
      if (signal.aborted) return 0;
      const wait = everyMs || (isAway(error) ? RETRY_MS : 0);
      setState((before) => {
        const data = before.path === path ? before.data : fromBefore;
        return { path, data, problem: handled(error, { isRetried: wait > 0, isStale: data !== undefined }), isBusy: false };
      });
      return wait;
    }
  }, `${everyMs} ${path}`);
  // What was answered to another question never stands under this one.
  return state.path === path ? state : { data: fromBefore, problem: undefined, isBusy: true };
}

/** Whether a request failed, or its response lacks some nodes or slots. */
export const isPartial = (problem: Problem | undefined, errors?: unknown[]): boolean => !!problem || !!errors?.length;

export type Paged<Row> = {
  rows: Row[];
  /** There are more. */
  hasMore: boolean;
  isBusy: boolean;
  problem: Problem | undefined;
  /** What the answers lack, in the node's words. */
  errors: unknown[];
  more: () => void;
};

type Answer<Row> = { data: Row[]; more?: number; errors?: unknown[] };

type Gathered<Row> = Omit<Paged<Row>, 'more'>;

/** Gathers the pages of a list. `next` gives the path of the page behind so many rows and the last of them. */
export function usePages<Row>(next: (last: Row | undefined, count: number) => string, keyOf: (row: Row) => string, size: number): Paged<Row> {
  const first = next(undefined, 0);
  const nothing: Gathered<Row> = { rows: [], hasMore: false, isBusy: true, problem: undefined, errors: [] };
  const [gathered, setGathered] = useState({ ...nothing, first });
  // Rows that answer another question are none of this one.
  const state: Gathered<Row> = gathered.first === first ? gathered : nothing;
  const setState = (all: Gathered<Row>) => setGathered({ ...all, first });
  const ended = useRef<AbortSignal | undefined>(undefined);
  const load = async (path: string, { rows, errors }: Pick<Paged<Row>, 'rows' | 'errors'>, signal: AbortSignal): Promise<number> => {
    setGathered((before) => ({ ...(before.first === first ? before : nothing), first, isBusy: true }));
    try {
      const answer = await call<Answer<Row>>(path, { signal });
      const known = new Set(rows.map(keyOf));
      const added = answer.data.filter((row) => !known.has(keyOf(row)));
      const isFull = answer.more === undefined ? answer.data.length >= size : answer.more === 1;
      const all = { rows: [...rows, ...added], errors: [...errors, ...(answer.errors ?? [])] };
      setState({ ...all, hasMore: isFull && added.length > 0, isBusy: false, problem: undefined });
      return 0;
    } catch (error) {
      if (signal.aborted) return 0;
      setState({ rows, errors, isBusy: false, hasMore: false, problem: handled(error, { isRetried: isAway(error), isStale: false }) });
      return isAway(error) ? RETRY_MS : 0;
    }
  };
  useRounds((signal) => {
    ended.current = signal;
    return load(first, { rows: [], errors: [] }, signal);
  }, first);
  const loadMore = async (signal: AbortSignal) => {
    if (signal.aborted) return;
    const wait = await load(next(state.rows.at(-1), state.rows.length), state, signal);
    if (wait) setTimeout(() => void loadMore(signal), wait);
  };
  return {
    ...state,
    more: () => {
      if (!state.isBusy && state.hasMore && ended.current) void loadMore(ended.current);
    },
  };
}
