// The reactions to a message, and the buttons that react to it, edit it or recall it.

import { useLayoutEffect, useRef, useState } from 'preact/hooks';
import { reactionsOf } from '../changes';
import type { Chat, Line } from '../chats';
import type { Session } from '../session';
import { words } from '../words';
import { Icon } from './parts';

const EMOJIS = ['👍', '❤️', '😂', '😮', '🎉'];
/** Users that a reaction's tooltip names. */
const NAMES_MAX = 20;

type Props = { session: Session; chat: Chat; line: Line };

export function Reactions({ session, chat, line }: Props) {
  const reactions = [...reactionsOf(chat, line)];
  if (!reactions.length) return null;
  return (
    <div class="reactions">
      {reactions.map(([emoji, uids]) => (
        <button key={emoji} type="button" aria-pressed={uids.includes(session.api.uid)} title={uids.slice(0, NAMES_MAX).join(', ')}
          onClick={() => void session.attempt(() => session.changes.react(chat, line, emoji))}>{emoji} {uids.length}</button>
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
          {EMOJIS.map((emoji) => item(emoji, () => session.changes.react(chat, line, emoji)))}
          {isOwn && line.content.kind === 'text' && !line.isStream && item(words.edit, () => session.beginEdit(chat, line.seq))}
          {isOwn && item(words.recall, () => session.changes.recall(chat, line), 'recall')}
        </div>
      )}
    </>
  );
}
