// The log-in, prefilled with the guest that every new cluster has.

import { useEffect, useRef, useState } from 'preact/hooks';
import { logIn, type Problem } from '../api';
import { linkLogin } from '../link';
import { LoginCommand } from '../ui/guest';
import { explain } from '../ui/parts';
import { t } from '../words';

const GUEST = 'guest';
/** The server's messages. Their status, 400, is also that of a node that cannot sign logins. */
const [BAD_LINK, BAD_PASSWORD, NO_KEY] = ['the link is invalid or has expired', '用户名或密码错误', '没有配置jwt.secret'];

function refusal(problem: Problem): string {
  if (problem.status === 429) return t('Too many failed login attempts. Try again later.');
  if (problem.message === BAD_PASSWORD) return t('Invalid username or password.');
  return problem.message === NO_KEY ? t('The node cannot get the key that signs logins. The cluster may have no quorum.') : explain(problem);
}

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
        {linkProblem && <p class="trouble" role="alert">{linkProblem.message.startsWith(BAD_LINK) ? t('The link is invalid or has expired.') : explain(linkProblem)}</p>}
        <label>{t('User')}<input ref={name} name="username" autocomplete="username" defaultValue={GUEST} autofocus required /></label>
        <label>{t('Password')}<input ref={password} name="password" type="password" autocomplete="current-password" defaultValue={GUEST} required /></label>
        {problem && <p class="trouble" role="alert">{refusal(problem)}</p>}
        <button class="main" disabled={isUnderWay}>{t('Log in')}</button>
        <LoginCommand />
      </form>
    </main>
  );
}
