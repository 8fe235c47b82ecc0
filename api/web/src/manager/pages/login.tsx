// The log-in, prefilled with the guest that every new cluster has.

import { useEffect, useRef, useState } from 'preact/hooks';
import { logIn, type Problem } from '../api';
import { linkLogin } from '../link';
import { LoginCommand } from '../ui/guest';
import { explain } from '../ui/parts';
import { t } from '../words';

const GUEST = 'guest';

export function LoginPage() {
  const [problem, setProblem] = useState<Problem>();
  const [isUnderWay, setUnderWay] = useState(false);
  const name = useRef<HTMLInputElement>(null);
  const password = useRef<HTMLInputElement>(null);
  useEffect(() => {
    document.title = `${t('Log in')} · Jindou`;
    name.current?.select();
  }, []);
  const submit = async (event: Event) => {
    event.preventDefault();
    setUnderWay(true);
    setProblem(undefined);
    try {
      await logIn(name.current?.value.trim() ?? '', password.current?.value ?? '');
      linkLogin.value = undefined;
    } catch (error) {
      setProblem(error as Problem);
      setUnderWay(false);
    }
  };
  const linkProblem = linkLogin.value === 'pending' ? undefined : linkLogin.value;
  return (
    <main class="login">
      <form onSubmit={submit}>
        <h1><img src="/web/icon.svg" alt="" width="28" height="28" /> Jindou</h1>
        {linkProblem && <p class="trouble" role="alert">{linkProblem.status === 400 ? t('The link is invalid or has expired.') : explain(linkProblem)}</p>}
        <label>{t('User')}<input ref={name} name="username" autocomplete="username" defaultValue={GUEST} autofocus required /></label>
        <label>{t('Password')}<input ref={password} name="password" type="password" autocomplete="current-password" defaultValue={GUEST} required /></label>
        {problem && <p class="trouble" role="alert">{problem.status === 400 ? t('Invalid username or password.') : problem.status === 429 ? t('Too many failed login attempts. Try again later.') : explain(problem)}</p>}
        <button class="main" disabled={isUnderWay}>{t('Log in')}</button>
        <LoginCommand />
      </form>
    </main>
  );
}
