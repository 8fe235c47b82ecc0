// The fields in which a message is written or edited.

import { useEffect, useLayoutEffect, useRef, useState } from 'preact/hooks';
import type { Edit } from '../api';
import type { Chat } from '../chats';
import { isSavable } from '../drafts';
import { explain } from '../errors';
import { checkText } from '../limits';
import type { Session } from '../session';
import { words } from '../words';
import { Icon, Sign } from './parts';

/** The height up to which a field grows, in pixels. */
const FIELD_MAX = 160;

/** Enter also ends the input of a Chinese word. */
const isSubmit = (event: KeyboardEvent): boolean => event.key === 'Enter' && !event.shiftKey && !event.isComposing;

/** A field that grows with its text. */
function useField(text: string) {
  const field = useRef<HTMLTextAreaElement>(null);
  useLayoutEffect(() => {
    if (!field.current) return;
    field.current.style.height = 'auto';
    field.current.style.height = `${Math.min(field.current.scrollHeight + 2, FIELD_MAX)}px`;
  }, [text]);
  return field;
}

export function Writer({ session, chat }: { session: Session; chat: Chat }) {
  const { composer, drafts } = session;
  const draft = drafts.of(chat);
  const problem = checkText(draft);
  const field = useField(draft);
  const file = useRef<HTMLInputElement>(null);
  // On a phone the keyboard would cover what there is to read. After a search, the results keep the focus.
  useEffect(() => {
    if (matchMedia('(pointer: fine)').matches && !session.excerpt) field.current?.focus();
  }, []);
  const submit = (send: () => void | Promise<void>) => {
    const text = drafts.of(chat);
    if (text.trim() && !checkText(text)) session.write(send);
    if (!field.current) return;
    // The next keystroke may precede the next render.
    field.current.value = drafts.of(chat);
    field.current.focus();
  };
  const send = (event: Event) => {
    event.preventDefault();
    submit(() => composer.sendDraft(chat));
  };
  return (
    <form id="writer" onSubmit={send}>
      {problem && <p role="alert">{problem}</p>}
      {!problem && !isSavable(draft) && <p role="status">{words.localDraft}</p>}
      <input ref={file} type="file" accept="image/*" multiple hidden onChange={(event) => {
        session.sendPictures(chat, event.currentTarget.files);
        event.currentTarget.value = '';
      }} />
      <Sign icon="picture" label={words.sendPicture} onClick={() => file.current?.click()} />
      <textarea ref={field} id="text" rows={1} value={draft} aria-label={words.message} aria-invalid={problem !== ''} placeholder={words.message}
        onInput={(event) => composer.type(chat, event.currentTarget.value)} onKeyDown={(event) => isSubmit(event) && send(event)}
        onPaste={(event) => session.sendPictures(chat, event.clipboardData?.files)} />
      <Sign icon="slowly" label={words.sendSlowly} onClick={() => submit(() => composer.streamDraft(chat))} />
      <button class="sign send" disabled={problem !== ''} aria-label={words.send} title={words.send}><Icon name="send" /></button>
    </form>
  );
}

/** Replaces the writer while a message is edited. Enter saves, and Escape cancels. */
export function Editor({ session, chat, edit }: { session: Session; chat: Chat; edit: Edit }) {
  const [text, setText] = useState(edit.text);
  const [error, setError] = useState('');
  const problem = checkText(text);
  const field = useField(text);
  useLayoutEffect(() => field.current?.focus(), [edit]);
  const save = (event: Event) => {
    event.preventDefault();
    if (text.trim() && !problem) session.saveEdit(chat, edit, text).catch((failure) => setError(explain(failure)));
  };
  return (
    <form id="writer" class="editing" onSubmit={save} onKeyDown={(event) => event.key === 'Escape' && !event.isComposing && session.endEdit()}>
      <label for="edit">{words.editing}</label>
      {(problem || error) && <p role="alert">{problem || error}</p>}
      <Sign icon="close" label={words.cancel} onClick={() => session.endEdit()} />
      <textarea ref={field} id="edit" rows={1} value={text} aria-invalid={problem !== ''} onInput={(event) => setText(event.currentTarget.value)}
        onKeyDown={(event) => isSubmit(event) && save(event)} />
      <button class="sign send" disabled={problem !== ''} aria-label={words.save} title={words.save}><Icon name="save" /></button>
    </form>
  );
}
