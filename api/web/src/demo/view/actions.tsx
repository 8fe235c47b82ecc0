// The reactions to a message, and the buttons that react to it, edit it or recall it.

import type { Chat, Line } from '../chats';
import { isStream } from '../content';
import type { Session } from '../session';
import { words } from '../words';
import { Menu, type MenuItem } from './menu';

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
  const items: MenuItem[] = EMOJIS.map((emoji) => ({ label: emoji, action: () => react({ session, chat, line }, emoji) }));
  if (line.from === session.api.uid) {
    const isEditable = line.content.kind === 'text' && line.message && !isStream(line.message);
    if (isEditable) items.push({ label: words.edit, action: () => session.beginEdit(chat, line.seq) });
    items.push({ label: words.recall, action: () => session.api.recall(chat, line.id), isDestructive: true });
  }
  return <Menu session={session} label={words.actions} items={items} />;
}
