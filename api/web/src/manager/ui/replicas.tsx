// The replicas of a slot or channel, and how far each is.

import { useAsk } from '../ask';
import { count } from '../format';
import { t } from '../words';
import { NodeMark, State, Trouble } from './parts';

type Replica = {
  replica_id: number;
  leader_id: number;
  running: number;
  /** The former of slots, the latter of channels. */
  last_log_seq?: number;
  last_msg_seq?: number;
  role_format: string;
};

const EVERY_MS = 5000;

function role(name: string): string {
  const names: Record<string, string> = { leader: t('leader'), follower: t('replica'), learner: t('learner') };
  return names[name] ?? name;
}

export function Replicas({ path }: { path: string }) {
  const { data, problem } = useAsk<Replica[]>(path, EVERY_MS);
  const seq = (one: Replica) => one.last_log_seq ?? one.last_msg_seq ?? 0;
  const newest = Math.max(0, ...(data ?? []).map(seq));
  return (
    <>
      <Trouble problem={problem} />
      <table class="small">
        <tbody>
          {data?.map((one) => (
            <tr key={one.replica_id}>
              <td><NodeMark id={one.replica_id} /></td>
              <td>{one.running ? role(one.role_format) : <State is="bad">{t('offline')}</State>}</td>
              <td class="number">{count(seq(one))}</td>
              <td class="number muted">{seq(one) < newest ? t('{0} behind', count(newest - seq(one))) : ''}</td>
            </tr>
          ))}
        </tbody>
      </table>
    </>
  );
}
