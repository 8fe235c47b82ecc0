// A login silently closes the session with the same device ID, so two tabs that share one would replace each other for ever.

import { randomId } from './encoding';

/** Browsers delay the timers of a background tab, and so its next login, by up to a minute. */
const SHORT_SESSION_MS = 90_000;
/** A failover also closes sessions, but seldom this many in a row. */
const SHORT_SESSIONS_MAX = 3;

export class DeviceId {
  private readonly preferred: string;
  private readonly fallback = randomId();
  private shortSessions = 0;

  constructor(preferred = randomId()) {
    this.preferred = preferred;
  }

  /** The ID for the next login. After a long session, the client tries the app's ID again. */
  get current(): string {
    return this.shortSessions < SHORT_SESSIONS_MAX ? this.preferred : this.fallback;
  }

  sessionEnded(durationMs: number, isClosedByServer: boolean): void {
    if (durationMs >= SHORT_SESSION_MS) this.shortSessions = 0;
    else if (isClosedByServer) this.shortSessions += 1;
  }
}
