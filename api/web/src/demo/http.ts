// The backend's requests to the API port, and their errors.

const TIMEOUT_MS = 15_000;
const PROBE_MS = 3000;

/** A failed request: `guarded` for a 401 that asks for the manager token, `away` if there was no response. */
export class ApiError extends Error {
  constructor(
    readonly kind: 'guarded' | 'away' | 'refused',
    message: string,
    /** The response's `code`, such as `room_not_found`. */
    readonly code = '',
  ) {
    super(message);
  }
}

/** A browser reports a denied origin like a network failure, but lets a request with an opaque response through. */
export async function deniesOrigin(base: string): Promise<boolean> {
  const responds = (mode: RequestMode) => fetch(`${base}/health`, { mode, signal: AbortSignal.timeout(PROBE_MS) }).then(() => true, () => false);
  return (await responds('no-cors')) && !(await responds('cors'));
}

/** POSTs the body, or GETs if there is none. */
export async function request<T>(base: string, path: string, body?: object): Promise<T> {
  let response: Response, text: string;
  try {
    response = await fetch(base + path, {
      method: body ? 'POST' : 'GET',
      headers: body ? { 'Content-Type': 'application/json' } : {},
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
  let value: { msg?: string; code?: string };
  try {
    value = JSON.parse(text);
  } catch {
    throw new ApiError(kind, fallback);
  }
  if (response.ok) return value as T;
  throw new ApiError(kind, response.headers.get('X-Cause') ?? value.msg ?? fallback, value.code);
}
