// The open room: its viewer count, its latest messages and the message field.

import { useLayoutEffect, useRef, useState } from 'preact/hooks';
import { LIVE } from '../api';
import { checkRoomText } from '../limits';
import type { Room } from '../room';
import type { Session } from '../session';
import { words } from '../words';
import { NEAR_END } from './lines';
import { summaryOf } from './list';
import { Face, Icon, Sign, timeOf } from './parts';
import { Problem } from './problem';

/** Follows new messages unless the user has scrolled up. */
function Messages({ session, room }: { session: Session; room: Room }) {
  const { uid } = session.api;
  const scroll = useRef<HTMLDivElement>(null);
  const [isAtEnd, setAtEnd] = useState(true);
  const toEnd = () => scroll.current?.scrollTo({ top: scroll.current.scrollHeight });
  useLayoutEffect(() => {
    if (isAtEnd) toEnd();
  }, [room.messages, room.error]);
  return (
    <div class="scroller">
      <div id="scroll" ref={scroll} tabIndex={0} role="log"
        onScroll={({ currentTarget: { scrollHeight, scrollTop, clientHeight } }) => setAtEnd(scrollHeight - scrollTop - clientHeight < NEAR_END)}>
        {!room.messages.length && room.status === 'online' && <p class="notice">{words.noLines}</p>}
        <ol id="lines">
          {room.messages.map((message) => (
            <li key={message.id} class={message.from === uid ? 'comment own' : 'comment'}>
              <time>{timeOf(message.time)}</time>
              <span class="from">{session.names.of(message.from)}</span>
              <p class="text">{summaryOf(message)}</p>
            </li>
          ))}
        </ol>
      </div>
      {!isAtEnd && <button type="button" id="to-end" aria-label={words.toEnd} onClick={toEnd}><Icon name="down" /></button>}
    </div>
  );
}

function Writer({ room }: { room: Room }) {
  const problem = checkRoomText(room.draft);
  return (
    <form id="writer" onSubmit={(event) => {
      event.preventDefault();
      room.send();
    }}>
      {problem && <p role="alert">{problem}</p>}
      <input id="text" value={room.draft} autocomplete="off" aria-label={words.message} aria-invalid={problem !== ''} placeholder={words.message}
        onInput={(event) => room.type(event.currentTarget.value)} />
      <button class="sign send" disabled={room.status !== 'online' || problem !== ''} aria-label={words.send} title={words.send}><Icon name="send" /></button>
    </form>
  );
}

function subtitleOf({ status, viewers }: Room): string {
  if (status !== 'online') return words[status];
  return viewers ? words.viewers(viewers) : words.room;
}

export function RoomView({ session, room }: { session: Session; room: Room }) {
  return (
    <section id="talk" class="room" aria-labelledby="peer" data-status={room.status}>
      <header>
        <Sign icon="back" label={words.back} onClick={() => session.choose(undefined)} />
        <Face name={session.names.of(room.id)} type={LIVE} />
        <div class="who">
          <h2 id="peer">{session.names.of(room.id)}</h2>
          <span id="viewers" class={room.status}>{subtitleOf(room)}</span>
        </div>
        <Sign icon="close" label={words.leaveRoom} onClick={() => session.choose(undefined)} />
      </header>
      <Messages session={session} room={room} />
      <Problem session={session} />
      {room.status === 'left'
        ? <div id="writer"><button type="button" onClick={() => void room.join()}>{words.rejoin}</button></div>
        : <Writer room={room} />}
    </section>
  );
}
