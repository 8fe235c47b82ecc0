// Requests to the client API.

import type { Credentials } from './credentials';
import { toBytes } from './encoding';
import type { Options } from './options';
import { backoff, sleep, withTimeout } from './timing';

const HTTP_RETRIES = 3;

/** A failed request. `status` is 0 if there was no response, and `reason` is the SENDACK code of `send_rejected`. */
export class RequestError extends Error {
  readonly status: number;
  readonly code: string;
  readonly reason: number;

  constructor(status: number, code: string, message = code, reason = 0) {
    super(message);
    this.status = status;
    this.code = code;
    this.reason = reason;
  }

  get isTemporary(): boolean {
    return this.status >= 500 || this.code === 'unavailable' || this.code === 'rate_limited';
  }
}

/** Whether a later attempt may succeed, possibly with a new token. */
export const isRetryable = (error: unknown): boolean => error instanceof RequestError && (error.isTemporary || error.status === 401);

type HttpReply = { response?: Response; json?: { code?: string; msg?: string; reason?: number } };

export class Http {
  /** The content epoch of the last response. */
  epoch = '0';
  private readonly options: Options;
  private readonly credentials: Credentials;
  private isClosed = false;

  constructor(options: Options, credentials: Credentials) {
    this.options = options;
    this.credentials = credentials;
  }

  /** Ends the retries. */
  close(): void {
    this.isClosed = true;
  }

  async post<T>(path: string, body: object, retries = HTTP_RETRIES): Promise<T> {
    // The app may change its object before a retry.
    const text = JSON.stringify(body);
    for (let failures = 0; ; failures += 1) {
      const { response, json } = await this.attempt(path, text);
      if (response?.ok && json) {
        this.epoch = response.headers.get('X-WK-Content-Epoch') ?? this.epoch;
        return json as T;
      }
      const error = new RequestError(response?.status ?? 0, json ? (json.code ?? 'invalid_request') : 'unavailable', json?.msg, json?.reason);
      if (!isRetryable(error) || failures === retries || this.isClosed) throw error;
      await sleep(1000 * (Number(response?.headers.get('Retry-After')) || 0) + backoff(failures));
    }
  }

  private async attempt(path: string, body: string): Promise<HttpReply> {
    const token = await this.credentials.get();
    if (token === undefined) return {};
    const reply = await withTimeout<HttpReply>(async (signal) => {
      const response = await this.request(path, body, token, signal);
      return { response, json: await response.json().catch(() => undefined) };
    }).catch((): HttpReply => ({}));
    if (reply.response?.ok) this.credentials.accepted();
    if (reply.response?.status === 401) this.credentials.rejected(token);
    return reply;
  }

  private request(path: string, body: string, token: string, signal: AbortSignal): Promise<Response> {
    const { api, uid, deviceFlag } = this.options;
    if (typeof api === 'function') return api(path, JSON.parse(body), signal);
    const headers = { Authorization: `Bearer ${toBytes(token)}`, 'X-WK-Uid': encodeURIComponent(uid), 'X-WK-Device-Flag': `${deviceFlag}` };
    return fetch(api.replace(/\/$/, '') + path, { method: 'POST', headers, body, signal });
  }
}
