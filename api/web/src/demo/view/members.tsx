// Who belongs to a group.

import { PERSON } from '../api';
import type { Members } from '../members';
import type { Session } from '../session';
import { words } from '../words';
import { NameField, useName } from './name_field';
import { Face, Sign } from './parts';
import { Problem } from './problem';

export function MembersView({ session, members }: { session: Session; members: Members }) {
  const { group, list, total, hasMore, error } = members;
  const me = session.api.uid;
  const field = useName();
  return (
    <aside id="members" aria-label={words.memberList}>
      <header>
        <h2>{total === undefined ? words.memberList : words.members(total)}</h2>
        <Sign icon="close" label={words.close} onClick={() => session.toggleMembers()} />
      </header>
      <form onSubmit={(event) => {
        event.preventDefault();
        void field.submit((name) => session.invite(group, name));
      }}>
        <NameField field={field} placeholder={words.invite} aria-label={words.invite} />
        <button disabled={!field.isValid}>{words.add}</button>
        {field.problem && <p role="alert">{field.problem}</p>}
      </form>
      <Problem session={session} />
      <div class="chats">
        {error && error !== session.problem && <p class="notice" role="alert">{error}</p>}
        <ul>
          {list.map(({ uid, online }) => (
            <li key={uid}>
              <button type="button" class="entry" disabled={uid === me} onClick={() => void session.start(session.names.of(uid), PERSON)}>
                <Face name={session.names.of(uid)} type={PERSON} isOnline={online} />
                <span class="name">{session.names.of(uid)}</span>
                <span class="digest">{uid === me ? words.you : online ? words.isOnline : ''}</span>
              </button>
            </li>
          ))}
        </ul>
        {hasMore && <button type="button" id="more-members" onClick={() => members.showMore()}>{words.moreMembers}</button>}
      </div>
      <button type="button" class="leave" onClick={() => void session.leave(group)}>{words.leave}</button>
    </aside>
  );
}
