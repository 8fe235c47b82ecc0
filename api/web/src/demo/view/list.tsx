// The chats of the user, and the way to new ones.

import { useEffect, useRef } from 'preact/hooks';
import { GROUP, named, PERSON } from '../api';
import { type Chat, keyOf, type Line } from '../chats';
import type { Session } from '../session';
import { words } from '../words';
import { NameField, useName } from './name_field';
import { Offers } from './offers';
import { Face, Flag, Icon, shortTime, Sign } from './parts';
import { Problem } from './problem';
import { SearchView } from './search';

export function summaryOf({ content }: Pick<Line, 'content'>): string {
  if (content.kind === 'text') return content.text;
  if (content.kind === 'removed') return content.isRecalled ? words.recalled : words.deleted;
  return content.kind === 'picture' ? `[${words.picture}]` : words.other(content.type);
}

/** Empty if nobody is typing. */
export function typingText({ client, names }: Session, chat: Chat): string {
  const uids = client.typing(named(chat));
  if (!uids.length) return '';
  return chat.type === GROUP ? words.typists(uids.map((uid) => names.of(uid))) : words.writing;
}

function Digest({ session, chat }: { session: Session; chat: Chat }) {
  const typing = typingText(session, chat);
  if (typing) return <span class="digest typing">{typing}</span>;
  const draft = chat === session.open ? '' : session.drafts.of(chat).trim();
  if (draft) return <span class="digest"><b class="draft">{words.draft}</b>: {draft}</span>;
  const { newest } = chat;
  if (!newest) return <span class="digest">{words.noLines}</span>;
  const author = newest.from === session.api.uid ? words.you : session.names.of(newest.from);
  const isNamed = newest.from && (chat.type === GROUP || newest.from === session.api.uid);
  return <span class="digest">{isNamed && <b>{author}</b>}{isNamed && ': '}{summaryOf(newest)}</span>;
}

function Entry({ session, chat }: { session: Session; chat: Chat }) {
  const { newest, unread, synced } = chat;
  const time = newest?.time ?? synced?.timestamp;
  return (
    <li>
      <button type="button" class="entry" aria-current={chat === session.open} onClick={() => session.choose(chat)}>
        <Face name={session.names.of(chat.id)} type={chat.type} />
        <span class="name">{session.names.of(chat.id)}</span>
        <time>{time ? shortTime(time) : ''}</time>
        <Digest session={session} chat={chat} />
        <span class="flags">
          {synced?.muted && <Flag icon="muted" label={words.muted} />}
          {synced?.pinned && <Flag icon="pinned" label={words.pinned} />}
          {unread > 0 && <span class={synced?.muted ? 'unread muted' : 'unread'} aria-label={words.unread(unread)}>{unread > 999 ? '999+' : unread}</span>}
        </span>
      </button>
    </li>
  );
}

function ChatList({ session }: { session: Session }) {
  const field = useName();
  const { name } = field;
  const chats = session.chats.sorted();
  const shown = chats.filter((chat) => session.names.of(chat.id).toLowerCase().includes(name.toLowerCase()));
  return (
    <>
      <NameField field={field} id="find" placeholder={words.findHint} aria-label={words.find} onKeyDown={(event) => {
        if (event.key === 'Escape') field.setTyped('');
        if (event.key === 'Enter' && !event.isComposing) void field.submit(() => session.start(name));
      }} />
      <div class="chats">
        {field.problem && <p class="notice" role="alert">{field.problem}</p>}
        {field.isValid && <Offers session={session} field={field} />}
        <ul id="chats">{shown.map((chat) => <Entry key={keyOf(chat)} session={session} chat={chat} />)}</ul>
        {!chats.length && !name && session.status === 'online' && <p class="notice">{words.noChats}</p>}
      </div>
    </>
  );
}

export function List({ session, leave }: { session: Session; leave: () => void }) {
  const { search } = session;
  const opener = useRef<HTMLButtonElement>(null);
  const open = () => {
    search.open();
    document.getElementById('query')?.focus();
  };
  const close = () => {
    search.close();
    opener.current?.focus();
  };
  useEffect(() => {
    const onKeyDown = (event: KeyboardEvent) => {
      if (event.key !== 'k' || !(event.ctrlKey || event.metaKey)) return;
      event.preventDefault();
      // In a narrow window, an open chat hides the list.
      if (!opener.current?.offsetParent) session.choose(undefined);
      open();
    };
    addEventListener('keydown', onKeyDown);
    return () => removeEventListener('keydown', onKeyDown);
  }, []);
  return (
    <nav aria-label={words.conversations}>
      <header>
        <Face name={session.names.of(session.api.uid)} type={PERSON} />
        <div class="who">
          <strong id="me">{session.names.of(session.api.uid)}</strong>
          <span id="status" role="status" data-status={session.status}>{words[session.status]}</span>
        </div>
        <button ref={opener} type="button" id="open-search" class="sign" aria-label={words.search} title={`${words.search} (Ctrl+K)`}
          aria-keyshortcuts="Control+K Meta+K" aria-expanded={search.isOpen} onClick={search.isOpen ? close : open}><Icon name="search" /></button>
        <Sign icon="leave" label={words.logOut} onClick={leave} />
      </header>
      {!session.open && !session.room && <Problem session={session} />}
      {search.isOpen ? <SearchView session={session} close={close} /> : <ChatList session={session} />}
    </nav>
  );
}
