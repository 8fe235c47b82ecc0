// The demo's course: log in, then chat until the session ends.

import { h, render } from 'preact';
import { language } from '../shared/language';
import { Backend } from './backend';
import { explain } from './errors';
import { deniesOrigin } from './http';
import { Session } from './session';
import { App } from './view/app';
import { Login } from './view/login';
import { words } from './words';

/** Where a tab keeps who is logged in, over a reload. */
const SESSION = 'jindou-demo';
/** Why the page came back to the log-in. */
const FAREWELL = 'jindou-demo-farewell';
/** The token of who leaves the password empty, as in v2.2.5's demo. */
const TOKEN = 'default111111';

/** A base URL without its trailing slash, if it is valid. */
function baseUrl(given: string): string | undefined {
  try {
    return /^https?:$/.test(new URL(given).protocol) ? given.replace(/\/+$/, '') : undefined;
  } catch {
    return undefined;
  }
}

const page = document.getElementById('page') ?? document.body;
// The server writes its addresses into the page's query. An app must build them in, or a link could choose who gets the token.
const query = new URLSearchParams(location.search);
const base = baseUrl(query.get('apiurl') ?? `${location.protocol}//${location.hostname}:5001`);
const clientUrl = query.get('clientapiurl');
/** Empty if the client API is off. An invalid address is an error, not a reason to use the backend's API. */
const clientBase = clientUrl ? baseUrl(clientUrl) : '';

function showLogin(error: string, isBusy = false): void {
  const addresses = { apiurl: base ?? '', clientapiurl: clientBase ?? '' };
  render(h(Login, { addresses, error, isBusy, logIn: (uid: string, token: string) => void logIn(uid, token || TOKEN) }), page);
}

/** Back to the log-in, on a new page: nothing of the session is left. */
function leave(why: string): void {
  sessionStorage.removeItem(SESSION);
  sessionStorage.setItem(FAREWELL, why);
  history.replaceState(null, '', location.pathname + location.search);
  location.reload();
}

async function logIn(uid: string, token: string): Promise<void> {
  if (!base || clientBase === undefined) return showLogin(words.badAddress);
  showLogin('', true);
  const backend = new Backend(base, uid);
  try {
    await backend.issueToken(token);
    const address = await backend.route();
    sessionStorage.setItem(SESSION, JSON.stringify({ base, clientBase, uid, token }));
    begin(backend, token, address, clientBase);
  } catch (error) {
    showLogin((await deniesOrigin(base)) ? words.guarded : explain(error));
  }
}

function begin(backend: Backend, token: string, address: string, clientApi: string): void {
  let isDue = false;
  const show = () => {
    isDue = false;
    const unread = session.chats.unread();
    document.title = unread ? `(${unread}) ${words.title}` : words.title;
    render(h(App, { session, leave: () => leave('') }), page);
  };
  // Many changes are drawn at once. A hidden page draws, too: its title has the number of unread messages.
  const changed = () => {
    if (!isDue) setTimeout(show);
    isDue = true;
  };
  const session: Session = new Session(backend, token, address, clientApi, changed, leave);
}

function main(): void {
  document.documentElement.lang = language;
  document.title = words.title;
  const kept = JSON.parse(sessionStorage.getItem(SESSION) ?? '{}');
  // Whoever leads somebody here by a link names another server: that is to see no token of this one.
  if (kept.uid && kept.base === base && kept.clientBase === clientBase) {
    void logIn(kept.uid, kept.token);
  } else {
    showLogin(base ? (sessionStorage.getItem(FAREWELL) ?? '') : words.badAddress);
    sessionStorage.removeItem(FAREWELL);
  }
}

main();
