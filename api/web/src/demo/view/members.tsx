// Who belongs to a group.

import { PERSON } from '../api';
import type { Chat } from '../chats';
import type { Session } from '../session';
import { words } from '../words';
import { Face, Sign } from './parts';

export function Members({ session, chat, close }: { session: Session; chat: Chat; close: () => void }) {
  const { members, online } = session.people;
  const me = session.api.uid;
  // Who is there stands first.
  const sorted = [...members].sort((a, b) => Number(online.has(b)) - Number(online.has(a)) || session.names.of(a).localeCompare(session.names.of(b)));
  return (
    <aside id="members" aria-label={words.members(members.length)}>
      <header>
        <h2>{words.members(members.length)}</h2>
        <Sign icon="close" label={words.close} onClick={close} />
      </header>
      <form onSubmit={(event) => {
        event.preventDefault();
        const field = event.currentTarget.elements.namedItem('uid') as HTMLInputElement;
        const uid = field.value.trim();
        field.value = '';
        if (uid) void session.invite(chat, uid);
      }}>
        <input name="uid" maxLength={200} placeholder={words.invite} aria-label={words.invite} autocapitalize="none" autocomplete="off" spellcheck={false} />
        <button>{words.add}</button>
      </form>
      <ul>
        {sorted.map((uid) => (
          <li key={uid}>
            <button type="button" class="entry" disabled={uid === me} onClick={() => void session.start(session.names.of(uid), PERSON)}>
              <Face name={session.names.of(uid)} type={PERSON} isOnline={online.has(uid)} />
              <span class="name">{session.names.of(uid)}</span>
              <span class="digest">{uid === me ? words.you : online.has(uid) ? words.isOnline : ''}</span>
            </button>
          </li>
        ))}
      </ul>
      <button type="button" class="leave" onClick={() => void session.leave(chat)}>{words.leave}</button>
    </aside>
  );
}
