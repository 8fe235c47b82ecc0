// The demo's course: log in, then chat until the session ends.

import { h, render } from 'preact';
import { language } from '../shared/language';
import { Api } from './api';
import { explain } from './errors';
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

/** The address of the API: of the page's query, as the server wrote it. */
function apiAddress(): string | undefined {
  const given = new URLSearchParams(location.search).get('apiurl') ?? `${location.protocol}//${location.hostname}:5001`;
  try {
    const url = new URL(given);
    return /^https?:$/.test(url.protocol) ? given.replace(/\/+$/, '') : undefined;
  } catch {
    return undefined;
  }
}

const page = document.getElementById('page') ?? document.body;
const base = apiAddress();

function showLogin(error: string, isBusy = false): void {
  render(h(Login, { api: base ?? '', error, isBusy, logIn: (uid: string, token: string) => void logIn(uid, token || TOKEN) }), page);
}

/** Back to the log-in, on a new page: nothing of the session is left. */
function leave(why: string): void {
  sessionStorage.removeItem(SESSION);
  sessionStorage.setItem(FAREWELL, why);
  history.replaceState(null, '', location.pathname + location.search);
  location.reload();
}

async function logIn(uid: string, token: string): Promise<void> {
  if (!base) return showLogin(words.badAddress);
  showLogin('', true);
  const api = new Api(base, uid);
  try {
    await api.register(token);
    const address = await api.route();
    sessionStorage.setItem(SESSION, JSON.stringify({ base, uid, token }));
    begin(api, token, address);
  } catch (error) {
    showLogin(explain(error));
  }
}

function begin(api: Api, token: string, address: string): void {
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
  const session: Session = new Session(api, token, address, changed, leave);
}

function main(): void {
  document.documentElement.lang = language;
  document.title = words.title;
  const kept = JSON.parse(sessionStorage.getItem(SESSION) ?? '{}');
  // Whoever leads somebody here by a link names another server: that is to see no token of this one.
  if (kept.uid && kept.base === base) {
    void logIn(kept.uid, kept.token);
  } else {
    showLogin(base ? (sessionStorage.getItem(FAREWELL) ?? '') : words.badAddress);
    sessionStorage.removeItem(FAREWELL);
  }
}

main();
