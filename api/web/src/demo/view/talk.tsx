// An open chat: who it is with, its lines, and the field to write in.

import { useEffect, useLayoutEffect, useRef, useState } from 'preact/hooks';
import { type Edit, GROUP } from '../api';
import { type Chat, keyOf } from '../chats';
import { explain } from '../errors';
import type { Session } from '../session';
import { words } from '../words';
import { Lines } from './lines';
import { Members } from './members';
import { Face, Icon, Sign } from './parts';

/** Lines of text that the field grows to show, in pixels. */
const FIELD_MAX = 160;

/** Keeps a message and an edit within the demo's limits, at three bytes per character. */
const TEXT_MAX = 8000;

function grow(field: HTMLTextAreaElement): void {
  field.style.height = 'auto';
  field.style.height = `${Math.min(field.scrollHeight + 2, FIELD_MAX)}px`;
}

/** The field keeps what was typed for each chat. */
function Writer({ session, chat }: { session: Session; chat: Chat }) {
  const field = useRef<HTMLTextAreaElement>(null);
  const file = useRef<HTMLInputElement>(null);
  // On a phone the keyboard would cover what there is to read. After a search, the results keep the focus.
  useEffect(() => {
    if (matchMedia('(pointer: fine)').matches && !session.excerpt) field.current?.focus();
  }, []);
  const take = (write: (text: string) => void) => {
    const element = field.current;
    if (!element) return;
    write(element.value);
    element.value = '';
    chat.draft = '';
    grow(element);
    element.focus();
  };
  const send = () => take((text) => session.write(text));
  const sendFiles = (files: FileList | null | undefined) => {
    for (const one of files ?? []) void session.sendPicture(one);
  };
  return (
    <form id="writer" onSubmit={(event) => {
      event.preventDefault();
      send();
    }}>
      <input ref={file} type="file" accept="image/*" multiple hidden onChange={(event) => {
        sendFiles(event.currentTarget.files);
        event.currentTarget.value = '';
      }} />
      <Sign icon="picture" label={words.sendPicture} onClick={() => file.current?.click()} />
      <textarea ref={field} id="text" rows={1} maxLength={TEXT_MAX} defaultValue={chat.draft} aria-label={words.message}
        placeholder={words.message} onInput={(event) => {
          chat.draft = event.currentTarget.value;
          grow(event.currentTarget);
        }}
        onKeyDown={(event) => {
          // Enter also ends the input of a Chinese word.
          if (event.key !== 'Enter' || event.shiftKey || event.isComposing) return;
          event.preventDefault();
          send();
        }}
        onPaste={(event) => sendFiles(event.clipboardData?.files)} />
      <Sign icon="slowly" label={words.sendSlowly} onClick={() => take((text) => session.writeSlowly(text))} />
      <button class="sign send" aria-label={words.send} title={words.send}><Icon name="send" /></button>
    </form>
  );
}

/** Replaces the writer while a message is edited. Enter saves, and Escape cancels. */
function Editor({ session, chat, edit }: { session: Session; chat: Chat; edit: Edit }) {
  const field = useRef<HTMLTextAreaElement>(null);
  const [error, setError] = useState('');
  useLayoutEffect(() => {
    if (!field.current) return;
    field.current.value = edit.text;
    field.current.focus();
    grow(field.current);
  }, [edit]);
  const save = (event: Event) => {
    event.preventDefault();
    const text = field.current?.value ?? '';
    if (text.trim()) session.saveEdit(chat, edit, text).catch((failure) => setError(explain(failure)));
  };
  return (
    <form id="writer" class="editing" onSubmit={save} onKeyDown={(event) => event.key === 'Escape' && !event.isComposing && session.endEdit()}>
      <label for="edit">{words.editing}</label>
      {error && <p role="alert">{error}</p>}
      <Sign icon="close" label={words.cancel} onClick={() => session.endEdit()} />
      <textarea ref={field} id="edit" rows={1} maxLength={TEXT_MAX} onInput={(event) => grow(event.currentTarget)}
        onKeyDown={(event) => event.key === 'Enter' && !event.shiftKey && !event.isComposing && save(event)} />
      <button class="sign send" aria-label={words.save} title={words.save}><Icon name="save" /></button>
    </form>
  );
}

export function Talk({ session, chat }: { session: Session; chat: Chat }) {
  const [hasMembers, setMembers] = useState(false);
  const { members, online } = session.people;
  const isGroup = chat.type === GROUP;
  const present = online.has(chat.id);
  const about = isGroup ? words.members(members.length) : present ? words.isOnline : '';
  return (
    <>
      <section id="talk" aria-labelledby="peer" onDragOver={(event) => event.preventDefault()} onDrop={(event) => {
        event.preventDefault();
        for (const file of event.dataTransfer?.files ?? []) void session.sendPicture(file);
      }}>
        <header>
          <Sign icon="back" label={words.back} onClick={() => session.choose(undefined)} />
          <Face name={session.names.of(chat.id)} type={chat.type} isOnline={!isGroup && present} />
          <div class="who">
            <h2 id="peer">{session.names.of(chat.id)}</h2>
            {/* On a phone the list is not seen, which says it, too. */}
            <span class={session.status}>{session.status === 'online' ? about : words[session.status]}</span>
          </div>
          {isGroup && <Sign icon="people" label={words.members(members.length)} onClick={() => setMembers(!hasMembers)} />}
        </header>
        <Lines session={session} chat={chat} />
        {session.problem && <p id="error" role="alert">{session.problem}</p>}
        {session.editing
          ? <Editor key={session.editing.id} session={session} chat={chat} edit={session.editing} />
          : <Writer key={keyOf(chat)} session={session} chat={chat} />}
      </section>
      {isGroup && hasMembers && <Members session={session} chat={chat} close={() => setMembers(false)} />}
    </>
  );
}
