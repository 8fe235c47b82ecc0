// The lines of a chat, and where the reader is in them.

import { Fragment } from 'preact';
import { useEffect, useLayoutEffect, useRef, useState } from 'preact/hooks';
import { type Chat, keyOf, type Line } from '../chats';
import type { Excerpt } from '../excerpt';
import type { Session } from '../session';
import { words } from '../words';
import { Bubble } from './line';
import { dayOf, Icon } from './parts';

/** How near to the end counts as being there, in pixels. */
export const NEAR_END = 40;
/** So near to the first line, older ones are loaded. */
const NEAR_TOP = 300;
/** Lines of one person that follow each other within this stand together, in seconds. */
const TOGETHER = 300;

const keyOfLine = (line: Line | undefined): string => (line ? line.clientNo || String(line.seq) : '');

/** The reader count of a user's lines, by seq. Not every message has one, but reading a line implies reading earlier ones. */
function readCounts(lines: Line[], uid: string): Map<number, number> {
  let count = 0;
  return new Map(lines.filter((line) => line.from === uid).reverse().map(({ seq, message }) => [seq, (count = Math.max(count, message?.readed_count ?? 0))]));
}

/** Where the reader was when the lines were drawn last. */
type Place = { chat: string; first: string; last: string; isAtEnd: boolean; below: number; revealed?: Excerpt | undefined };

/** Keeps who reads the end at the end, and who reads above at the same lines. */
function usePlace(session: Session, chat: Chat, lines: Line[], excerpt: Excerpt | undefined) {
  const scroll = useRef<HTMLDivElement>(null);
  const place = useRef<Place>({ chat: '', first: '', last: '', isAtEnd: true, below: 0 });
  const [isAtEnd, setAtEnd] = useState(true);

  const note = (element: HTMLElement) => {
    const below = element.scrollHeight - element.scrollTop;
    const isNear = below - element.clientHeight < NEAR_END;
    const isEnd = isNear && !excerpt?.isDetached;
    Object.assign(place.current, { below, isAtEnd: isEnd });
    setAtEnd(isEnd);
    session.seesEnd(isEnd);
    if (excerpt?.isDetached) {
      if (element.scrollTop < NEAR_TOP) excerpt.loadOlder();
      if (below - element.clientHeight < NEAR_TOP) excerpt.loadNewer();
    } else if (element.scrollTop < NEAR_TOP) {
      session.loadOlder();
    }
  };

  useLayoutEffect(() => {
    const element = scroll.current;
    if (!element) return;
    const [key, first, newest] = [keyOf(chat), keyOfLine(lines[0]), lines.at(-1)];
    const last = keyOfLine(newest);
    const hasJustWritten = last !== place.current.last && newest?.state === 'sending';
    // A search result is centred once. Closing its excerpt returns to the end.
    const isNewExcerpt = excerpt !== place.current.revealed;
    const found = isNewExcerpt ? element.querySelector('.found') : null;
    if (found || !excerpt) place.current.revealed = excerpt;
    const isEndWanted = key !== place.current.chat || place.current.isAtEnd || hasJustWritten || (isNewExcerpt && !excerpt);
    if (found) found.scrollIntoView({ block: 'center' });
    else if (isEndWanted) element.scrollTop = element.scrollHeight;
    else if (first !== place.current.first) element.scrollTop = element.scrollHeight - place.current.below;
    Object.assign(place.current, { chat: key, first, last });
    note(element);
  });

  // The keyboard of a phone takes half of the page away.
  useEffect(() => {
    const element = scroll.current;
    if (!element) return undefined;
    const observer = new ResizeObserver(() => {
      if (place.current.isAtEnd) element.scrollTop = element.scrollHeight;
    });
    observer.observe(element);
    return () => observer.disconnect();
  }, []);

  return { scroll, isAtEnd, note };
}

export function Lines({ session, chat }: { session: Session; chat: Chat }) {
  const excerpt = session.excerpt?.chat === chat ? session.excerpt : undefined;
  const { lines, isWhole } = excerpt?.isDetached ? excerpt : chat;
  const { scroll, isAtEnd, note } = usePlace(session, chat, lines, excerpt);
  const picture = useRef<HTMLDialogElement>(null);
  const [shown, setShown] = useState('');
  const enlarge = (url: string) => {
    setShown(url);
    picture.current?.showModal();
  };
  const readers = readCounts(excerpt?.isDetached ? [...lines, ...chat.lines] : lines, session.api.uid);
  const { unread } = chat;
  const empty = session.partner?.isStranger ? words.strangerNotice(session.names.of(chat.id)) : words.noLines;
  const beginning = lines.length ? words.begin : empty;
  const toEnd = () => (excerpt ? session.closeExcerpt() : scroll.current?.scrollTo({ top: scroll.current.scrollHeight }));
  return (
    <div class="scroller">
      <div id="scroll" ref={scroll} tabIndex={0} role="log" aria-live="polite" onScroll={(event) => note(event.currentTarget)}>
        {isWhole && <p class="notice">{beginning}</p>}
        <ol id="lines">
          {lines.map((line, place) => {
            const before = lines[place - 1];
            const isNewDay = !before || dayOf(before.time) !== dayOf(line.time);
            const isNew = chat.firstUnread > 0 && line.seq === chat.firstUnread;
            const isFirst = isNewDay || isNew || before.from !== line.from || line.time - before.time > TOGETHER;
            return (
              <Fragment key={keyOfLine(line)}>
                {isNewDay && <li class="mark"><span>{dayOf(line.time)}</span></li>}
                {isNew && <li class="mark new"><span>{words.newLines}</span></li>}
                <Bubble session={session} chat={chat} line={line} readers={readers.get(line.seq) ?? 0} isFirst={isFirst} enlarge={enlarge} />
              </Fragment>
            );
          })}
        </ol>
      </div>
      {!isAtEnd && (
        <button type="button" id="to-end" aria-label={unread ? words.newBelow(unread) : words.toEnd} onClick={toEnd}>
          {unread > 0 && words.newBelow(unread)} <Icon name="down" />
        </button>
      )}
      <dialog ref={picture} onClick={() => picture.current?.close()}>{shown && <img src={shown} alt={words.picture} />}</dialog>
    </div>
  );
}
