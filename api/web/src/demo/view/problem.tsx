// The session's current error. In a narrow window, one pane covers the others, so the topmost one shows it.

import type { Session } from '../session';
import { words } from '../words';
import { Sign } from './parts';

export function Problem({ session }: { session: Session }) {
  const { problem, failure } = session;
  if (!problem) return null;
  return (
    <div id="error">
      <p role="alert">{problem}</p>
      {problem === failure && <Sign icon="close" label={words.dismiss} onClick={() => session.dismissFailure()} />}
    </div>
  );
}
