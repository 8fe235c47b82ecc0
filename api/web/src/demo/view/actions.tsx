// The reactions to a message, and the buttons that react to it, edit it or recall it.

import { useLayoutEffect, useRef, useState } from 'preact/hooks';
import type { Chat, Line } from '../chats';
import { isStream } from '../content';
import type { Session } from '../session';
import { words } from '../words';
import { Icon } from './parts';

const EMOJIS = ['👍', '❤️', '😂', '😮', '🎉'];

type Props = { session: Session; chat: Chat; line: Line };

/** Choosing the user's current reaction removes it. */
function react({ session, chat, line }: Props, emoji: string): Promise<void> {
  const current = line.message?.reactions?.find(({ mine }) => mine)?.emoji;
  return session.api.react(chat, line.id, emoji === current ? '' : emoji);
}

export function Reactions({ session, chat, line }: Props) {
  const reactions = line.message?.reactions ?? [];
  if (!reactions.length) return null;
  return (
    <div class="reactions">
      {reactions.map(({ emoji, count, mine = false }) => (
        <button key={emoji} type="button" aria-pressed={mine}
          onClick={() => void session.attempt(() => react({ session, chat, line }, emoji))}>{emoji} {count}</button>
      ))}
    </div>
  );
}

/** Only the author may edit or recall a message. The client API enforces this, and the time limits. */
export function Actions({ session, chat, line }: Props) {
  const [isOpen, setOpen] = useState(false);
  const opener = useRef<HTMLButtonElement>(null);
  const menu = useRef<HTMLDivElement>(null);
  useLayoutEffect(() => {
    if (!isOpen) return undefined;
    menu.current?.querySelector('button')?.focus();
    const closeIfOutside = ({ target }: Event) => {
      if (![menu, opener].some(({ current }) => current?.contains(target as Node))) setOpen(false);
    };
    addEventListener('click', closeIfOutside);
    return () => removeEventListener('click', closeIfOutside);
  }, [isOpen]);
  const close = () => {
    setOpen(false);
    opener.current?.focus();
  };
  const item = (label: string, action: () => Promise<void>, kind = '') => (
    <button key={label} type="button" class={kind} onClick={() => {
      close();
      void session.attempt(action);
    }}>{label}</button>
  );
  const isOwn = line.from === session.api.uid;
  return (
    <>
      <button ref={opener} type="button" class="sign more" aria-label={words.actions} title={words.actions} aria-expanded={isOpen}
        onClick={() => setOpen(!isOpen)}><Icon name="more" /></button>
      {isOpen && (
        <div ref={menu} class="actions" role="group" aria-label={words.actions} onKeyDown={({ key }) => key === 'Escape' && close()}>
          {EMOJIS.map((emoji) => item(emoji, () => react({ session, chat, line }, emoji)))}
          {isOwn && line.content.kind === 'text' && line.message && !isStream(line.message) && item(words.edit, () => session.beginEdit(chat, line.seq))}
          {isOwn && item(words.recall, () => session.api.recall(chat, line.id), 'recall')}
        </div>
      )}
    </>
  );
}
