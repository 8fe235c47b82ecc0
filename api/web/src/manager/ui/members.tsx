// The lists of uids that a channel has, and who goes on and off them. Each comes as a whole, however long.

import { useState } from 'preact/hooks';
import { may } from '../api';
import { useAsk } from '../ask';
import { count } from '../format';
import { type Act, ActButton } from './act';
import { Part, Trouble, User } from './parts';
import { type Column, Table } from './table';
import { t } from '../words';

export type List = 'subscribers' | 'denylist' | 'allowlist';

const RIGHT = 'channelChange';
/** How the routes name each list. */
const ROUTES = { subscribers: 'subscriber', denylist: 'blacklist', allowlist: 'whitelist' };
/** Up to so many stand there without scrolling by themselves. */
const FEW = 12;
/** Up to so many are named in a title. */
const NAMED = 3;
const itself = (uid: string) => uid;

function name(list: List): string {
  return { subscribers: t('Members'), denylist: t('Deny list'), allowlist: t('Allow list') }[list];
}

type Owner = { channel: string; type: number; list: List };

/** Names a few users, or counts many. */
export const describeUsers = (uids: string[]): string => (uids.length > NAMED ? t('{0} users', count(uids.length)) : uids.join(', '));

/** Puts users on a list, or takes them off. */
function change({ channel, type, list }: Owner, uids: string[], isAdded: boolean, onDone: () => void): Act {
  const who = describeUsers(uids);
  return {
    title: isAdded ? t('{0} of {1}: add {2}', name(list), channel, who) : t('{0} of {1}: remove {2}', name(list), channel, who),
    verb: isAdded ? t('Add') : t('Remove'),
    path: `/manager/channel/${ROUTES[list]}_${isAdded ? 'add' : 'remove'}`,
    body: { channel_id: channel, channel_type: type, [list === 'subscribers' ? 'subscribers' : 'uids']: uids },
    right: RIGHT,
    isPlanned: true,
    isHarsh: !isAdded,
    onDone,
  };
}

/** Names as people write or paste them, by commas or lines. They may have blanks in them. */
export const namesIn = (text: string): string[] => [...new Set(text.split(/[\n,，]/).map((name) => name.trim()).filter(Boolean))];

/** What has been written or picked goes when it has been acted on, and by no other act. */
function Change({ owner, picked, unpick }: { owner: Owner; picked: string[]; unpick: () => void }) {
  const [text, setText] = useState('');
  const names = namesIn(text);
  const label = t('Users to add to: {0}', name(owner.list));
  return (
    <div class="acts">
      {may(RIGHT) && <textarea rows={1} placeholder={t('User IDs, separated by commas or newlines')} aria-label={label} value={text} spellcheck={false} onInput={(event) => setText(event.currentTarget.value)} />}
      <ActButton act={change(owner, names, true, () => setText(''))} isOff={!names.length} />
      {picked.length > 0 && <ActButton act={change(owner, picked, false, unpick)}>{t('Remove {0} …', count(picked.length))}</ActButton>}
    </div>
  );
}

function Uids({ owner, empty }: { owner: Owner; empty: string }) {
  const { channel, type, list } = owner;
  const { data, problem } = useAsk<string[]>(`/cluster/channels/${encodeURIComponent(channel)}/${type}/${list}`);
  const [wanted, setWanted] = useState('');
  const [picked, setPicked] = useState<ReadonlySet<string>>(new Set());
  const pick = (uid: string) => {
    const next = new Set(picked);
    if (!next.delete(uid)) next.add(uid);
    setPicked(next);
  };
  const one = (uid: string) => (
    <span key={uid} class="pick">
      {may(RIGHT) && <input type="checkbox" aria-label={t('Select {0}', uid)} checked={picked.has(uid)} onChange={() => pick(uid)} />}
      <User uid={uid} />
    </span>
  );
  const columns: Column<string>[] = [{ title: t('User'), ids: (uid) => [uid], cell: one }];
  if (!data) return problem ? <Trouble problem={problem} /> : <p class="empty">{t('Loading …')}</p>;
  const isLong = data.length > FEW;
  return (
    <div class="uids">
      <Trouble problem={problem} />
      {!data.length && <p class="empty">{empty}</p>}
      {!isLong && data.length > 0 && <p class="row-of">{data.map(one)}</p>}
      {isLong && (
        <>
          <input type="search" placeholder={t('Search {0} users', count(data.length))} aria-label={t('Search {0} users', count(data.length))} value={wanted} onInput={(event) => setWanted(event.currentTarget.value)} />
          <Table label={name(list)} columns={columns} rows={wanted ? data.filter((uid) => uid.includes(wanted)) : data} keyOf={itself} scrolls empty={t('No users found.')} />
        </>
      )}
      <Change owner={owner} picked={[...picked]} unpick={() => setPicked(new Set())} />
    </div>
  );
}

export function Members({ channel, type, lists }: { channel: string; type: number; lists: List[] }) {
  const empty = { subscribers: t('No members.'), denylist: t('The list is empty.'), allowlist: t('The list is empty.') };
  return (
    <>
      {lists.map((list) => (
        <Part key={list} title={name(list)}>
          <Uids owner={{ channel, type, list }} empty={empty[list]} />
        </Part>
      ))}
    </>
  );
}
