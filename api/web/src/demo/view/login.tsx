// The log-in.

import { words } from '../words';

type Props = { error: string; isBusy: boolean; logIn: (name: string, password: string) => void };

export function Login({ error, isBusy, logIn }: Props) {
  return (
    <main id="login">
      <form autocomplete="on" onSubmit={(event) => {
        event.preventDefault();
        const { uid, token } = Object.fromEntries(new FormData(event.currentTarget)) as Record<string, string>;
        if (uid?.trim()) logIn(uid.trim(), token ?? '');
      }}>
        <img src="icon.svg" alt="" width="56" height="56" />
        <h1>Jindou</h1>
        <p>{words.slogan}</p>
        <label>
          {words.uid}
          <input name="uid" required autocomplete="username" autocapitalize="none" spellcheck={false} autofocus />
        </label>
        <label>
          {words.token}
          <input name="token" type="password" autocomplete="current-password" />
        </label>
        <button disabled={isBusy}>{words.logIn}</button>
        {error && <p role="alert">{error}</p>}
        <p>{words.publicNotice}</p>
      </form>
    </main>
  );
}
