// Delays, timeouts and timers.

export const TIMEOUT_MS = 15_000;

export const sleep = (ms: number): Promise<void> => new Promise((wake) => setTimeout(wake, ms));

export const backoff = (failures: number): number => Math.min(250 * 2 ** failures, 5000) * (1 + Math.random());

/** Rejects if `work` throws or takes too long. iOS 15 and React Native have no `AbortSignal.timeout`. */
export async function withTimeout<T>(work: (signal: AbortSignal) => Promise<T>): Promise<T> {
  const controller = new AbortController();
  let timer: ReturnType<typeof setTimeout> | undefined;
  const timeout = new Promise<never>((_, reject) => {
    timer = setTimeout(() => {
      reject(new Error('timed out'));
      controller.abort();
    }, TIMEOUT_MS);
  });
  try {
    return await Promise.race([work(controller.signal), timeout]);
  } finally {
    clearTimeout(timer);
  }
}

/** Named timers, which all stop with the client. */
export class Timers {
  private readonly pending = new Map<string, ReturnType<typeof setTimeout>>();
  private isStopped = false;

  has(name: string): boolean {
    return this.pending.has(name);
  }

  /** Replaces any timer of that name. */
  set(name: string, ms: number, action = () => {}): void {
    this.clear(name);
    if (this.isStopped) return;
    const fire = () => {
      this.pending.delete(name);
      action();
    };
    this.pending.set(name, setTimeout(fire, ms));
  }

  repeat(name: string, ms: number, action: () => void): void {
    this.set(name, ms, () => {
      this.repeat(name, ms, action);
      action();
    });
  }

  clear(name: string): void {
    clearTimeout(this.pending.get(name));
    this.pending.delete(name);
  }

  stop(): void {
    this.isStopped = true;
    this.pending.forEach((timer) => clearTimeout(timer));
    this.pending.clear();
  }
}
