// The user's token, and its renewal.

import type { Options } from './options';
import { withTimeout } from './timing';

/** Another tab's login can replace a new token before its first use, so one rejection is not final. */
const RENEWALS_MAX = 3;

export class Credentials {
  private readonly source: Options['token'];
  private readonly onInvalid: () => void;
  private token: string | undefined;
  private renewal: Promise<string | undefined> | undefined;
  /** Since a token was last accepted. */
  private rejections = 0;

  /** `onInvalid`: there will be no valid token. */
  constructor(source: Options['token'], onInvalid: () => void) {
    this.source = source;
    this.onInvalid = onInvalid;
  }

  /** Resolves to nothing if the app cannot supply a token now. Concurrent callers share one renewal. */
  async get(): Promise<string | undefined> {
    if (typeof this.source !== 'function') return this.source;
    if (this.token) return this.token;
    this.renewal ??= this.renew(this.source).finally(() => (this.renewal = undefined));
    return this.renewal;
  }

  accepted(): void {
    this.rejections = 0;
  }

  rejected(token: string): void {
    if (typeof this.source !== 'function') return this.onInvalid();
    if (token !== this.token) return;
    this.token = undefined;
    this.rejections += 1;
    if (this.rejections > RENEWALS_MAX) this.onInvalid();
  }

  private async renew(source: () => Promise<string | undefined>): Promise<string | undefined> {
    try {
      this.token = await withTimeout(() => source());
    } catch {
      return undefined;
    }
    if (!this.token) this.onInvalid();
    return this.token || undefined;
  }
}
