// The client API (docs/reference/client-api.md). It takes the user from the credentials and authorizes every request,
// so an app can call it from the user's device.

import type { Transport } from './api';
import { ApiError, type Reply, request, utf8 } from './http';

/** The device flag of the user's token: web. `clientApi.deviceFlags` must list it. */
export const DEVICE_FLAG = 1;
/** Retries after a 429 or 503. Every route is idempotent. */
const RETRIES = 3;
const BACKOFF_SECONDS_MAX = 10;

/** Calls `expired` when the token has been replaced or revoked, so that the user logs in again. */
export function clientApi(base: string, uid: string, token: string, expired: () => void): Transport {
  const headers = { Authorization: `Bearer ${utf8(token)}`, 'X-WK-Uid': encodeURIComponent(uid), 'X-WK-Device-Flag': String(DEVICE_FLAG) };
  return async <T>(path: string, body: object): Promise<Reply<T>> => {
    for (let retries = 0; ; retries += 1) {
      try {
        return await request<T>(base, path, body, headers);
      } catch (error) {
        if (!(error instanceof ApiError)) throw error;
        if (error.code === 'unauthenticated') expired();
        if (!['rate_limited', 'unavailable'].includes(error.code) || retries === RETRIES) throw error;
        // The jitter keeps requests that failed together from returning together.
        const seconds = Math.min(error.details.retryAfter || 2 ** retries, BACKOFF_SECONDS_MAX) + Math.random() / 2;
        await new Promise((wake) => setTimeout(wake, 1000 * seconds));
      }
    }
  };
}
