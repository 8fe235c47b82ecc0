// The search field and its results, which replace the list of chats. The arrow keys move through them.

import { useLayoutEffect, useRef } from 'preact/hooks';
import { checkQuery } from '../limits';
import type { Result } from '../search';
import type { Session } from '../session';
import { words } from '../words';
import { Face, shortTime, Sign } from './parts';

function Entry({ session, result }: { session: Session; result: Result }) {
  const { chat, seq, from, time, parts } = result;
  const isCurrent = session.excerpt?.chat === session.chats.of(chat) && session.excerpt?.seq === seq;
  return (
    <li>
      <button type="button" class="entry" aria-current={isCurrent} onClick={() => session.reveal(chat, seq)}>
        <Face name={session.names.of(chat.id)} type={chat.type} />
        <span class="name">{session.names.of(chat.id)}</span>
        <time>{shortTime(time)}</time>
        <span class="digest">
          <b>{from === session.api.uid ? words.you : session.names.of(from)}</b>{': '}
          <span class="match">{parts.map((part, index) => (index % 2 ? <mark>{part}</mark> : part))}</span>
        </span>
      </button>
    </li>
  );
}

export function SearchView({ session, close }: { session: Session; close: () => void }) {
  const { search } = session;
  const { query, results, cursor, isBusy, error } = search;
  const problem = checkQuery(query);
  const field = useRef<HTMLInputElement>(null);
  useLayoutEffect(() => field.current?.focus(), []);
  const onKeyDown = (event: KeyboardEvent) => {
    if (event.isComposing) return;
    if (event.key === 'Escape') return close();
    const stops = [...(event.currentTarget as HTMLElement).querySelectorAll<HTMLElement>('input, .chats button')];
    if (event.key === 'Enter' && event.target === field.current) return stops[1]?.click();
    if (event.key !== 'ArrowDown' && event.key !== 'ArrowUp') return;
    event.preventDefault();
    stops[stops.indexOf(event.target as HTMLElement) + (event.key === 'ArrowDown' ? 1 : -1)]?.focus();
  };
  const summary = results.length ? words.results(results.length) : cursor ? words.noRecentResults : words.noResults;
  const status = isBusy ? words.looking : query.trim() ? summary : words.searchHint;
  return (
    <div id="search" role="search" onKeyDown={onKeyDown}>
      <div class="field">
        <input ref={field} id="query" type="search" value={query} placeholder={words.search} aria-label={words.search}
          enterKeyHint="search" autocapitalize="none" autocomplete="off" spellcheck={false} onInput={(event) => search.type(event.currentTarget.value)} />
        <Sign icon="close" label={words.closeSearch} onClick={close} />
      </div>
      <div class="chats">
        <ul id="results">{results.map((result) => <Entry key={result.id} session={session} result={result} />)}</ul>
        {problem || error ? <p class="notice" role="alert">{problem || error}</p> : <p class="notice" role="status">{status}</p>}
        {(cursor || error) && !problem && <button type="button" id="more-results" onClick={() => search.more()}>{error ? words.searchAgain : words.moreResults}</button>}
      </div>
    </div>
  );
}
