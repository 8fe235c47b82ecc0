// All that a user sees after the log-in.

import { keyOf } from '../chats';
import type { Session } from '../session';
import { words } from '../words';
import { List } from './list';
import { RoomView } from './room';
import { Talk } from './talk';

export function App({ session, leave }: { session: Session; leave: () => void }) {
  const { open, room } = session;
  return (
    <div id="chat" class={open || room ? 'talking' : ''}>
      <List session={session} leave={leave} />
      {open && <Talk key={keyOf(open)} session={session} chat={open} />}
      {room && <RoomView key={room.id} session={session} room={room} />}
      {!open && !room && <div id="nothing-open"><img src="icon.svg" alt="" width="72" height="72" /><p>{words.nothingOpen}</p></div>}
    </div>
  );
}
