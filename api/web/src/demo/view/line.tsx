// One message. Texts of users are only ever set as text.

import { GROUP } from '../api';
import type { Chat, Line } from '../chats';
import type { Session } from '../session';
import { words } from '../words';
import { Actions, Reactions } from './actions';
import { Face, timeOf } from './parts';

/** How far an own message has come. */
function Progress({ chat, line, readers }: { chat: Chat; line: Line; readers: number }) {
  const read = chat.type === GROUP ? words.readBy(readers) : words.read;
  const [state, label, sign] =
    line.state === 'sending' ? ['sending', words.sending, '◷'] : readers ? ['read', read, '✓✓'] : ['sent', words.sent, '✓'];
  const count = readers > 0 && chat.type === GROUP ? ` ${readers}` : '';
  return <span class="progress" data-state={state} aria-label={label} title={label}>{sign}{count}</span>;
}

/** Width and height that a picture is shown in, in pixels. */
const PICTURE_MAX = 320;

function Body({ line, enlarge }: { line: Line; enlarge: (url: string) => void }) {
  const { content } = line;
  if (content.kind === 'picture') {
    const { url, width, height } = content;
    // Known before the picture is, so that the lines do not jump.
    const style = { width: `${Math.min(1, PICTURE_MAX / Math.max(width, height)) * width}px`, aspectRatio: `${width} / ${height}` };
    return (
      <button type="button" class="picture" aria-label={words.picture} onClick={() => enlarge(url)}>
        <img src={url} style={style} alt="" />
      </button>
    );
  }
  if (content.kind === 'removed') return <p class="text removed">{content.isRecalled ? words.recalled : words.deleted}</p>;
  const text = content.kind === 'text' ? content.text : words.other(content.type);
  return <p class="text">{text}{line.stream === 'active' && <span class="caret" aria-label={words.writing} />}</p>;
}

export function Bubble(props: { session: Session; chat: Chat; line: Line; readers: number; isFirst: boolean; enlarge: (url: string) => void }) {
  const { session, chat, line, readers, isFirst, enlarge } = props;
  const isOwn = line.from === session.api.uid;
  const hasFace = chat.type === GROUP && !isOwn;
  const isRemoved = line.content.kind === 'removed';
  const isFound = session.excerpt?.chat === chat && session.excerpt.seq === line.seq;
  const { message, outgoing } = line;
  const why = words.reasons[outgoing?.reason ?? 0] ?? `${outgoing?.reason ?? 0}`;
  return (
    <li class={`line${isOwn ? ' own' : ''}${isFirst ? ' first' : ''}${isFound ? ' found' : ''}`} data-state={line.state}>
      {hasFace && (isFirst ? <Face name={session.names.of(line.from) || '?'} type={1} /> : <span class="face none" />)}
      <div class="bubble">
        {hasFace && isFirst && <span class="from">{session.names.of(line.from)}</span>}
        <Body line={line} enlarge={enlarge} />
        <span class="foot">
          {!!message?.is_pinned && !isRemoved && <span class="pinned">{words.pinned}</span>}
          {message?.version && !isRemoved && <span class="edited">{words.edited}</span>}
          {line.stream === 'stalled' && !isRemoved && <span class="stalled">{words.stalled}</span>}
          <time>{timeOf(line.time)}</time>
          {isOwn && line.state !== 'failed' && !isRemoved && <Progress chat={chat} line={line} readers={readers} />}
        </span>
        {!isRemoved && <Reactions session={session} chat={chat} line={line} />}
        {line.state === 'sent' && !isRemoved && <Actions session={session} chat={chat} line={line} />}
      </div>
      {outgoing?.state === 'failed' && (
        <p class="failure">
          {words.failed}: {why}
          <button type="button" onClick={() => void session.retry(outgoing)}>{words.retry}</button>
          <button type="button" class="discard" onClick={() => session.client.discard(outgoing)}>{words.discard}</button>
        </p>
      )}
      {outgoing?.unsaved && outgoing.state === 'sending' && <p class="failure">{words.unsaved}</p>}
    </li>
  );
}
