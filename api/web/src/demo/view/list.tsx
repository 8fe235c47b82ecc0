// The chats of the user, and the way to new ones.

import { useEffect, useRef, useState } from 'preact/hooks';
import { GROUP, LIVE, PERSON } from '../api';
import { type Chat, keyOf, type Line } from '../chats';
import { explain } from '../errors';
import { type Known, lookUp } from '../people';
import { isName } from '../names';
import type { Session } from '../session';
import { words } from '../words';
import { Face, Icon, shortTime, Sign } from './parts';
import { SearchView } from './search';

/** Nobody waits for an answer about half a name. */
const TYPING_MS = 200;

export function summaryOf({ content }: Pick<Line, 'content'>): string {
  if (content.kind === 'text') return content.text;
  if (content.kind === 'removed') return content.isRecalled ? words.recalled : words.deleted;
  return content.kind === 'picture' ? `[${words.picture}]` : words.other(content.type);
}

function Entry({ session, chat }: { session: Session; chat: Chat }) {
  const { newest, unread } = chat;
  const author = newest?.from === session.api.uid ? words.you : session.names.of(newest?.from ?? '');
  const isNamed = newest?.from && (chat.type === GROUP || newest.from === session.api.uid);
  return (
    <li>
      <button type="button" class="entry" aria-current={chat === session.open} onClick={() => session.choose(chat)}>
        <Face name={session.names.of(chat.id)} type={chat.type} />
        <span class="name">{session.names.of(chat.id)}</span>
        <time>{newest && shortTime(newest.time)}</time>
        <span class="digest">{isNamed && <b>{author}</b>}{isNamed && ': '}{newest && summaryOf(newest)}</span>
        {unread > 0 && <span class="unread" aria-label={words.unread(unread)}>{unread > 999 ? '999+' : unread}</span>}
      </button>
    </li>
  );
}

/** What is said of a name before it is opened: what is known, or why nothing is. */
function offerOf(me: string, known: Known | string | undefined) {
  if (!known || typeof known === 'string') {
    const text = known ?? words.looking;
    return { person: text, group: text, isOnline: false };
  }
  const { isUser, isOnline, members } = known;
  const person = isOnline ? words.isOnline : isUser ? words.isAway : words.isStranger;
  if (!members.length) return { person, group: words.noGroup, isOnline, open: words.makeGroup };
  return { person, group: words.members(members.length), isOnline, open: members.includes(me) ? words.openGroup : words.joinGroup };
}

/** What a typed name stands for, and what happens when it is opened. */
function Offers({ session, name, done }: { session: Session; name: string; done: () => void }) {
  const [known, setKnown] = useState<Known | string>();
  useEffect(() => {
    setKnown(undefined);
    if (!isName(name)) return undefined;
    // Another name may have been typed before the answer comes.
    let isWanted = true;
    const told = (answer: Known | string) => isWanted && setKnown(answer);
    const timer = setTimeout(() => void lookUp(session.backend, name).then(told, (error) => told(explain(error))), TYPING_MS);
    return () => {
      clearTimeout(timer);
      isWanted = false;
    };
  }, [name]);
  if (!isName(name)) return <p class="notice">{words.badName}</p>;
  const offer = offerOf(session.api.uid, known);
  const open = (type: number) => () => {
    void session.start(name, type);
    done();
  };
  return (
    <div class="offers">
      <button type="button" class="entry" onClick={open(PERSON)}>
        <Face name={name} type={PERSON} isOnline={offer.isOnline} />
        <span class="name">{words.writeTo(name)}</span>
        <span class="digest">{offer.person}</span>
      </button>
      <button type="button" class="entry" disabled={!offer.open} onClick={open(GROUP)}>
        <Face name={name} type={GROUP} />
        <span class="name">{(offer.open ?? words.openGroup)(name)}</span>
        <span class="digest">{offer.group}</span>
      </button>
      <button type="button" class="entry" onClick={open(LIVE)}>
        <Face name={name} type={LIVE} />
        <span class="name">{words.watchRoom(name)}</span>
        <span class="digest">{words.roomHint}</span>
      </button>
    </div>
  );
}

function ChatList({ session }: { session: Session }) {
  const [typed, setTyped] = useState('');
  const name = typed.trim();
  const chats = session.chats.sorted();
  const shown = chats.filter((chat) => session.names.of(chat.id).toLowerCase().includes(name.toLowerCase()));
  return (
    <>
      <input id="find" type="search" value={typed} maxLength={200} placeholder={words.findHint} aria-label={words.find}
        autocapitalize="none" autocomplete="off" spellcheck={false} onInput={(event) => setTyped(event.currentTarget.value)}
        onKeyDown={(event) => {
          if (event.key === 'Escape') setTyped('');
          if (event.key !== 'Enter' || event.isComposing || !name || !isName(name)) return;
          void session.start(name, chats.find((chat) => session.names.of(chat.id) === name)?.type ?? PERSON);
          setTyped('');
        }} />
      <div class="chats">
        {name && <Offers session={session} name={name} done={() => setTyped('')} />}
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
      {search.isOpen ? <SearchView session={session} close={close} /> : <ChatList session={session} />}
    </nav>
  );
}
