// What a typed name stands for, and the chats that can be opened with it.

import { useEffect, useState } from 'preact/hooks';
import type { Presence } from '../../client/sync';
import { GROUP, LIVE, PERSON } from '../api';
import type { Lookup } from '../backend';
import { explain } from '../errors';
import type { Session } from '../session';
import { words } from '../words';
import type { Name } from './name_field';
import { Face, presenceText } from './parts';

/** The delay between the last keystroke and the request. */
const TYPING_MS = 200;

type Known = Lookup & { presence: Presence | undefined };

async function lookUp({ backend, client }: Session, name: string): Promise<Known> {
  const found = await backend.lookUp(name);
  const [presence] = found.uid ? await client.presence([found.uid]) : [];
  return { ...found, presence };
}

/** The texts of the offers. A string says why nothing is known. */
function offerOf(session: Session, known: Known | string) {
  if (typeof known === 'string') return { person: known, group: known, isOnline: false, open: undefined };
  const { uid, group_id: id, presence } = known;
  const offer = { person: presence ? presenceText(presence) : uid ? words.isUser : words.isStranger, isOnline: presence?.online ?? false };
  if (!id) return { ...offer, group: words.noGroup, open: words.makeGroup };
  const count = session.chats.of({ id, type: GROUP }).synced?.member_count;
  return count ? { ...offer, group: words.members(count), open: words.openGroup } : { ...offer, group: words.isGroup, open: words.joinGroup };
}

export function Offers({ session, field }: { session: Session; field: Name }) {
  const { name } = field;
  const [known, setKnown] = useState<Known | string>(words.looking);
  useEffect(() => {
    setKnown(words.looking);
    // Another name may have been typed before the response arrives.
    let isWanted = true;
    const show = (result: Known | string) => isWanted && setKnown(result);
    const timer = setTimeout(() => void lookUp(session, name).then(show, (error) => show(explain(error))), TYPING_MS);
    return () => {
      clearTimeout(timer);
      isWanted = false;
    };
  }, [name, session.status]);
  const offer = offerOf(session, known);
  const open = (type: number) => () => void field.submit(() => session.start(name, type));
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
