// What may be done to a channel or a user as a whole. Each button is about what is the case now.

import { Problem, withQuery } from '../api';
import { useAsk } from '../ask';
import { type Act, ActButton } from './act';
import { PERSON } from './channels';
import { Part, Trouble } from './parts';
import { t } from '../words';

type Flags = { ban: number; disband: number; send_ban?: number };

/** Others may act, and a slot without a leader gets one again. */
const EVERY_MS = 5000;

/** The flags of a channel: a user's are those of its personal one, which may not have been written yet. */
function useFlags(channel_id: string, channel_type: number): { flags: Flags | undefined; problem: Problem | undefined } {
  const path = withQuery('/cluster/channels', { channel_id, channel_type });
  const { data, problem } = useAsk<{ data: Flags[]; errors?: string[] }>(path, EVERY_MS);
  // A missing row means "no flags" only if its slot has responded.
  if (data?.errors?.[0] && !data.data[0]) return { flags: undefined, problem: new Problem(503, data.errors[0], path) };
  return { flags: data && (data.data[0] ?? { ban: 0, disband: 0 }), problem };
}

type Wish = Pick<Act, 'title' | 'verb'> & { isHarsh?: boolean };

/** `of`: nothing while the flags are not known, for which `problem` is the reason. */
function Acts({ of, problem }: { of: Act[] | undefined; problem: Problem | undefined }) {
  if (!of && !problem) return null;
  return (
    <Part title={t('Actions')}>
      <Trouble problem={problem} />
      {of && <p class="acts">{of.map((act) => <ActButton key={act.path} act={act} />)}</p>}
    </Part>
  );
}

export function ChannelActs({ id, type }: { id: string; type: number }) {
  const { flags, problem } = useFlags(id, type);
  const act = (name: string, wish: Wish): Act => (
    { ...wish, path: `/manager/channel/${name}`, body: { channel_id: id, channel_type: type }, right: 'channelChange', isPlanned: true }
  );
  return (
    <Acts problem={problem} of={flags && [
      flags.ban
        ? act('unban', { title: t('Unban {0}', id), verb: t('Unban') })
        : act('ban', { title: t('Ban {0}', id), verb: t('Ban'), isHarsh: true }),
      flags.disband
        ? act('restore', { title: t('Restore {0}', id), verb: t('Restore') })
        : act('disband', { title: t('Disband {0}', id), verb: t('Disband'), isHarsh: true }),
    ]} />
  );
}

export function UserActs({ uid }: { uid: string }) {
  const { flags, problem } = useFlags(uid, PERSON);
  const act = (name: string, wish: Wish, more = {}): Act => (
    { ...wish, path: `/manager/user/${name}`, body: { uid, ...more }, right: 'userChange', isPlanned: true }
  );
  return (
    <Acts problem={problem} of={flags && [
      flags.ban
        ? act('unban', { title: t('Allow {0} to log in', uid), verb: t('Unban') })
        : act('ban', { title: t('Ban {0} from logging in', uid), verb: t('Ban'), isHarsh: true }),
      flags.send_ban
        ? act('unmute', { title: t('Unmute {0}', uid), verb: t('Unmute') })
        : act('mute', { title: t('Mute {0}', uid), verb: t('Mute'), isHarsh: true }),
      act('device_quit', { title: t('Log out all devices of {0}', uid), verb: t('Log out devices'), isHarsh: true }, { device_flag: -1 }),
    ]} />
  );
}
