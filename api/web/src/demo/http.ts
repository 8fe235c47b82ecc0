// Requests to the demo's backend, and their errors.

/** The backend also serves the client API's routes below this path. */
export const BASE = '/demo';
const TIMEOUT_MS = 15_000;
/** A request that a rate limit has rejected is repeated this often, after this delay. */
const RETRIES = 3;
const RETRY_MS = 1000;

/** A failed request: `away` if there was no response. */
export class ApiError extends Error {
  constructor(
    readonly kind: 'away' | 'refused',
    message: string,
    /** The response's `code`, such as `rate_limited`. */
    readonly code = '',
  ) {
    super(message);
  }
}

export async function request<T>(path: string, body: object, headers: Record<string, string> = {}, retries = RETRIES): Promise<T> {
  let response: Response, text: string;
  try {
    response = await fetch(BASE + path, { method: 'POST', headers, body: JSON.stringify(body), signal: AbortSignal.timeout(TIMEOUT_MS) });
    text = await response.text();
  } catch {
    throw new ApiError('away', location.origin);
  }
  if (response.status === 429 && retries > 0) {
    await new Promise((wake) => setTimeout(wake, RETRY_MS));
    return request(path, body, headers, retries - 1);
  }
  const fallback = `${path}: ${response.status}`;
  let value: { msg?: string; code?: string };
  try {
    value = JSON.parse(text);
  } catch {
    throw new ApiError('refused', fallback);
  }
  if (response.ok) return value as T;
  throw new ApiError('refused', value.msg ?? fallback, value.code);
}
