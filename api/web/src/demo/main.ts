// The demo's course: log in, then chat until the session ends.

import { h, render } from 'preact';
import { language } from '../shared/language';
import { Backend } from './backend';
import { explain } from './errors';
import { ApiError } from './http';
import { checkName, checkPassword } from './limits';
import { Session } from './session';
import { App } from './view/app';
import { Login } from './view/login';
import { words } from './words';

/** Where a tab keeps who is logged in, over a reload. */
const SESSION = 'jindou-demo';
/** Why the page came back to the log-in. */
const FAREWELL = 'jindou-demo-farewell';

const page = document.getElementById('page') ?? document.body;

function showLogin(error: string, isBusy = false): void {
  const logIn = (name: string, password: string) => {
    const problem = checkName(name) || checkPassword(password);
    if (problem) showLogin(problem);
    else void enter(Backend.logIn(name, password), words.taken);
  };
  render(h(Login, { error, isBusy, logIn }), page);
}

/** Back to the log-in, on a new page: nothing of the session is left. */
function leave(why: string): void {
  sessionStorage.removeItem(SESSION);
  sessionStorage.setItem(FAREWELL, why);
  history.replaceState(null, '', location.pathname + location.search);
  location.reload();
}

/** `unauthenticated` explains a rejection of the credentials. */
async function enter(login: Promise<Backend>, unauthenticated: string): Promise<void> {
  showLogin('', true);
  try {
    const backend = await login;
    const address = await backend.session();
    sessionStorage.setItem(SESSION, JSON.stringify({ uid: backend.uid, token: backend.token }));
    begin(backend, address);
  } catch (error) {
    showLogin(error instanceof ApiError && error.code === 'unauthenticated' ? unauthenticated : explain(error));
  }
}

function begin(backend: Backend, address: string): void {
  let isDue = false;
  const show = () => {
    isDue = false;
    const unread = session.chats.unread();
    document.title = unread ? `(${unread}) ${words.title}` : words.title;
    render(h(App, { session, leave: () => void session.client.logOut().finally(() => leave('')) }), page);
  };
  // Many changes are drawn at once. A hidden page draws, too: its title has the number of unread messages.
  const changed = () => {
    if (!isDue) setTimeout(show);
    isDue = true;
  };
  const session: Session = new Session(backend, address, changed, leave);
}

function main(): void {
  document.documentElement.lang = language;
  document.title = words.title;
  const kept = JSON.parse(sessionStorage.getItem(SESSION) ?? '{}');
  if (kept.uid) {
    void enter(Promise.resolve(new Backend(kept.uid, kept.token)), words.expired);
  } else {
    showLogin(sessionStorage.getItem(FAREWELL) ?? '');
    sessionStorage.removeItem(FAREWELL);
  }
}

main();
