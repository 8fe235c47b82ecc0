// The log-in.

import { words } from '../words';

/** The query parameters that name the server. */
type Addresses = { apiurl: string; clientapiurl: string };
type Props = { addresses: Addresses; error: string; isBusy: boolean; logIn: (uid: string, token: string) => void };

export function Login({ addresses, error, isBusy, logIn }: Props) {
  // The server lets the page speak only with the APIs that its address names: another one is another page.
  const address = (name: keyof Addresses, label: string) => (
    <label>
      {label}
      <input type="url" value={addresses[name]} spellcheck={false} onChange={(event) => {
        const field = event.currentTarget;
        if (field.reportValidity()) location.search = new URLSearchParams({ ...addresses, [name]: field.value }).toString();
      }} />
    </label>
  );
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
          <input name="uid" required maxLength={200} autocomplete="username" autocapitalize="none" spellcheck={false} autofocus />
        </label>
        <label>
          {words.token}
          <input name="token" type="password" maxLength={200} autocomplete="current-password" />
        </label>
        <button disabled={isBusy}>{words.logIn}</button>
        {error && <p role="alert">{error}</p>}
        <details>
          <summary>{words.server}</summary>
          {address('apiurl', words.apiAddress)}
          {address('clientapiurl', words.clientApiAddress)}
        </details>
      </form>
    </main>
  );
}
