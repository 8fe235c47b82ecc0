// JSON over HTTP, and its errors.

const TIMEOUT_MS = 15_000;

/** A failed request: `guarded` for a 401 that asks for the manager token, `away` if there was no response. */
export class ApiError extends Error {
  constructor(
    readonly kind: 'guarded' | 'away' | 'refused',
    message: string,
    /** The response's `code`, such as `window_expired`. */
    readonly code = '',
    /** The SENDACK code of `send_rejected`, and `Retry-After` in seconds. */
    readonly details: { reason?: number; retryAfter?: number } = {},
  ) {
    super(message);
  }
}

/** A successful response, with its content epoch if the route reports one. */
export type Reply<T> = { value: T; epoch: string | null };

/** POSTs the body, or GETs if there is none. */
export async function request<T>(base: string, path: string, body?: object, headers: Record<string, string> = {}): Promise<Reply<T>> {
  let response: Response, text: string;
  try {
    response = await fetch(base + path, {
      method: body ? 'POST' : 'GET',
      headers: body ? { ...headers, 'Content-Type': 'application/json' } : headers,
      body: body ? JSON.stringify(body) : null,
      credentials: 'omit',
      signal: AbortSignal.timeout(TIMEOUT_MS),
    });
    text = await response.text();
  } catch {
    throw new ApiError('away', base);
  }
  const kind = response.status === 401 ? 'guarded' : 'refused';
  const fallback = `${path}: ${response.status}`;
  let value: { msg?: string; code?: string; reason?: number };
  try {
    value = JSON.parse(text);
  } catch {
    throw new ApiError(kind, fallback);
  }
  if (response.ok) return { value: value as T, epoch: response.headers.get('X-WK-Content-Epoch') };
  const details = { reason: value.reason, retryAfter: Number(response.headers.get('Retry-After')) };
  throw new ApiError(kind, response.headers.get('X-Cause') ?? value.msg ?? fallback, value.code, details);
}

/** A string of the UTF-8 bytes of a text, as `btoa` and headers require. */
export const utf8 = (text: string): string => Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join('');

/** JSON in base64, the encoding of payloads. */
export const encode = (value: object): string => btoa(utf8(JSON.stringify(value)));
