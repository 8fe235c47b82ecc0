// Logs in with the link that `jindou manager login` prints. Its secret is in the fragment, which is never sent in a URL.

import { signal } from '@preact/signals';
import { logInWithLink, type Problem } from './api';

/** The state of a login with a link; undefined if none is pending or has failed. */
export const linkLogin = signal<'pending' | Problem | undefined>(undefined);

async function followLink(): Promise<void> {
  const link = new URLSearchParams(location.hash.slice(1)).get('login');
  if (!link) return;
  history.replaceState(null, '', location.pathname + location.search);
  linkLogin.value = 'pending';
  linkLogin.value = await logInWithLink(link).then(() => undefined, (problem: Problem) => problem);
}

// Pasting a link into an open manager changes only the fragment.
addEventListener('hashchange', () => void followLink());
void followLink();
