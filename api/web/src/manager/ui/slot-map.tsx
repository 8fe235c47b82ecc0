// All slots at a glance, each in the colour of the node that leads it.

import { useAsk } from '../ask';
import { nodeColour, nodes } from '../nodes';
import { at } from '../router';
import { t } from '../words';
import { NodeMark } from './parts';

export type Slot = { id: number; leader_id: number; term: number; replicas: number[]; log_index: number; status: number; health?: 'degraded' | 'unavailable'; out_of_sync?: number[] };

const EVERY_MS = 10_000;

export function SlotMap() {
  const { data } = useAsk<{ data: Slot[] }>('/cluster/allslot', EVERY_MS);
  const slots = data?.data ?? [];
  const led = (id: string) => slots.filter((slot) => String(slot.leader_id) === id).length;
  if (!slots.length) return null;
  return (
    <section class="block">
      <h2>{t('Slot leaders')}</h2>
      <ul class="slot-map">
        {slots.map(({ id, leader_id, replicas }) => (
          <li key={id}>
            <a
              href={at('/cluster/slots', { open: id })}
              class={leader_id ? '' : 'unled'}
              style={leader_id ? { background: nodeColour(String(leader_id)) } : {}}
              title={leader_id ? t('Slot {0}: leader {1}, {2} replicas', id, leader_id, replicas.length) : t('Slot {0} has no leader', id)}
            >
              {id}
            </a>
          </li>
        ))}
      </ul>
      <p class="legend">{nodes.value.map((id) => <span key={id}><NodeMark id={id} /> {led(id)}</span>)}</p>
    </section>
  );
}
