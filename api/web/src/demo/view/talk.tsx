// An open chat: who it is with, its lines, and the field to write in.

import { GROUP, named } from '../api';
import { type Chat, keyOf } from '../chats';
import type { Session } from '../session';
import { words } from '../words';
import { Lines } from './lines';
import { typingText } from './list';
import { MembersView } from './members';
import { Menu, type MenuItem } from './menu';
import { Face, presenceText, Sign } from './parts';
import { Problem } from './problem';
import { Editor, Writer } from './writer';

type Props = { session: Session; chat: Chat };

function membersText({ synced }: Chat): string {
  return synced?.member_count === undefined ? '' : words.members(synced.member_count);
}

function Subtitle({ session, chat }: Props) {
  // On a phone, the list with the connection's status is hidden.
  if (session.status !== 'online') return <span id="about" class={session.status}>{words[session.status]}</span>;
  const typing = typingText(session, chat);
  if (typing) return <span id="about" class="typing">{typing}</span>;
  const presence = session.partner?.presence;
  return <span id="about">{presence ? presenceText(presence) : membersText(chat)}</span>;
}

function ChatMenu({ session, chat }: Props) {
  const { muted = false, pinned = false } = chat.synced ?? {};
  const remove = async () => confirm(words.confirmDelete(session.names.of(chat.id))) && session.delete(chat);
  const items: MenuItem[] = [
    { label: pinned ? words.unpin : words.pin, action: () => session.client.setSettings(named(chat), { pinned: !pinned }) },
    { label: muted ? words.unmute : words.mute, action: () => session.client.setSettings(named(chat), { muted: !muted }) },
    { label: words.deleteChat, action: remove, isDestructive: true },
  ];
  return <Menu session={session} label={words.chatActions} items={items} />;
}

export function Talk({ session, chat }: Props) {
  const { members, partner, editing } = session;
  return (
    <>
      <section id="talk" aria-labelledby="peer" onDragOver={(event) => event.preventDefault()} onDrop={(event) => {
        event.preventDefault();
        session.sendPictures(chat, event.dataTransfer?.files);
      }}>
        <header>
          <Sign icon="back" label={words.back} onClick={() => session.choose(undefined)} />
          <Face name={session.names.of(chat.id)} type={chat.type} isOnline={session.status === 'online' && partner?.presence?.online} />
          <div class="who">
            <h2 id="peer">{session.names.of(chat.id)}</h2>
            <Subtitle session={session} chat={chat} />
          </div>
          {chat.type === GROUP && <Sign icon="people" label={membersText(chat) || words.memberList} onClick={() => session.toggleMembers()} />}
          <ChatMenu session={session} chat={chat} />
        </header>
        <Lines session={session} chat={chat} />
        {!members && <Problem session={session} />}
        {editing ? <Editor key={editing.id} session={session} chat={chat} edit={editing} /> : <Writer key={keyOf(chat)} session={session} chat={chat} />}
      </section>
      {members && <MembersView session={session} members={members} />}
    </>
  );
}
