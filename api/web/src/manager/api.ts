// Calls of the manager port, which is where the page comes from, and who is logged in.

import { computed, signal } from '@preact/signals';
import { exactNumbers } from './json';

/** Answers take longer only when something is wrong: a search over all nodes ends after 8 s. */
const CALL_MS = 15_000;
/** Where the log-in is kept: for this address alone, unlike v2's cookies, which the API port got, too. */
const KEPT = 'manager-login';

export type Login = { username: string; token: string; exp: number; permissions: string; guest?: boolean };

/** A failed call. `status` is 0 without a response, and `code` is set by routes that have error codes. */
export class Problem extends Error {
  /** Set by a caller that repeats the call by itself. */
  isRetried = false;
  /** Set by a caller that still shows an earlier response. */
  isStale = false;

  constructor(readonly status: number, message: string, readonly path: string, readonly code?: string) {
    super(message);
  }
}

function kept(): Login | null {
  try {
    const login = JSON.parse(localStorage.getItem(KEPT) ?? 'null') as Login | null;
    return login && login.exp * 1000 > Date.now() ? login : null;
  } catch {
    return null;
  }
}

export const login = signal<Login | null>(kept());

/** Whether only the cluster's state is visible. Older releases do not report it. */
export const isGuest = computed(() => login.value?.guest ?? login.value?.username === 'guest');

function keep(value: Login | null): void {
  if (value) localStorage.setItem(KEPT, JSON.stringify(value));
  else localStorage.removeItem(KEPT);
  login.value = value;
}

// Whoever logs out does so in all tabs.
addEventListener('storage', (event) => {
  if (event.key === KEPT || event.key === null) login.value = kept();
});

export async function logIn(username: string, password: string): Promise<void> {
  keep(await call<Login>('/manager/login', { body: { username, password } }));
}

/** Opens an administrator's session with the secret of a link from `jindou manager login`. */
export async function logInWithLink(link: string): Promise<void> {
  keep(await call<Login>('/manager/login', { body: { link } }));
}

export async function logOut(): Promise<void> {
  // A node of an earlier release has no such route, and one that is away can't be told.
  await call('/manager/logout', { body: {} }).catch(() => undefined);
  keep(null);
}

/** Whether the user has a right, such as `slotMigrate` to `w`rite. The server decides; this is for buttons. */
export function may(resource: string, action: 'r' | 'w' = 'w'): boolean {
  return !isGuest.value && (login.value?.permissions ?? '').split(',').some((right) => {
    const [name = '', actions = ''] = right.split(':');
    return (name === '*' || name === resource) && (actions.includes('*') || actions.includes(action));
  });
}

/** What a node has answered, or the problem in it. */
function read<T>(path: string, status: number, text: string, cause: string | null): T {
  // The log-in ended: the user is gone, or has another password.
  if (status === 401 && login.value) keep(null);
  const isFine = status >= 200 && status < 300;
  let value: unknown;
  try {
    value = JSON.parse(exactNumbers(text));
  } catch {
    throw new Problem(isFine ? 502 : status, '', path);
  }
  if (isFine) return value as T;
  const { msg, code } = value as { msg?: unknown; code?: string };
  // Where v2's text does not say what is wrong, a header does.
  throw new Problem(status, cause ?? String(msg ?? ''), path, code);
}

/** Sends a file, as long as that takes, and tells how much of it has left, from 0 to 1. */
export function send<T>(path: string, file: File, tell: (share: number) => void, signal: AbortSignal): Promise<T> {
  return new Promise((resolve, reject) => {
    // `fetch` does not tell how far it is.
    const request = new XMLHttpRequest();
    request.open('POST', path);
    request.setRequestHeader('Authorization', `Bearer ${login.value?.token ?? ''}`);
    request.setRequestHeader('Content-Type', 'application/octet-stream');
    request.upload.onprogress = ({ loaded, total }) => tell(loaded / total);
    request.onerror = () => reject(new Problem(0, '', path));
    request.onload = () => {
      try {
        resolve(read<T>(path, request.status, request.responseText, request.getResponseHeader('X-Cause')));
      } catch (error) {
        reject(error);
      }
    };
    signal.addEventListener('abort', () => request.abort());
    request.send(file);
  });
}

export type Ask = { body?: unknown; signal?: AbortSignal };

/** Asks, with POST if there is a body. */
export async function call<T>(path: string, { body, signal }: Ask = {}): Promise<T> {
  const headers: Record<string, string> = {};
  const token = login.value?.token;
  if (token) headers.Authorization = `Bearer ${token}`;
  if (body !== undefined) headers['Content-Type'] = 'application/json';
  const patience = AbortSignal.timeout(CALL_MS);
  let reply: Response, text: string;
  try {
    reply = await fetch(path, {
      method: body === undefined ? 'GET' : 'POST',
      headers,
      body: body === undefined ? null : JSON.stringify(body),
      credentials: 'omit',
      signal: signal ? AbortSignal.any([signal, patience]) : patience,
    });
    text = await reply.text();
  } catch (error) {
    if (signal?.aborted) throw error;
    throw new Problem(0, '', path);
  }
  return read<T>(path, reply.status, text, reply.headers.get('X-Cause'));
}

/** A path with the parameters that are not empty. */
export function withQuery(path: string, query: Record<string, string | number | undefined>): string {
  const given = Object.entries(query).filter(([, value]) => value !== undefined && value !== '');
  const text = new URLSearchParams(given.map(([name, value]) => [name, String(value)])).toString();
  return text ? `${path}?${text}` : path;
}
