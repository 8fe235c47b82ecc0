// What the nodes have agreed on about their cluster, and the settings of each.

import { useAsk } from '../ask';
import { LEAVING } from '../nodes';
import { Facts, Page, Part, Trouble } from '../ui/parts';
import { EffectiveSettings } from '../ui/settings';
import { t } from '../words';

type Info = { version?: number; term?: number; slotCount?: number; slotReplicaCount?: number; nodes?: { status: number }[]; slots?: unknown[]; missing?: string };

/** As it came, a row a line. */
function Rows({ title, rows = [] }: { title: string; rows: unknown[] | undefined }) {
  return (
    <details>
      <summary>{title} ({rows.length})</summary>
      <pre>{rows.map((row) => JSON.stringify(row)).join('\n')}</pre>
    </details>
  );
}

/** Like WuKongIM, a cluster of fewer than three nodes reports 3. */
const replicaCount = ({ slotReplicaCount = 0, nodes = [] }: Info) => Math.min(slotReplicaCount, nodes.filter(({ status }) => status !== LEAVING).length);

export function ConfigPage() {
  const { data, problem } = useAsk<Info>('/cluster/info');
  return (
    <Page title={t('Cluster configuration')}>
      <div class="flow">
        <Trouble problem={problem} />
        {data?.missing && <div class="trouble">{t('Writes are blocked until a quorum is restored.')}<pre lang="en">{data.missing}</pre></div>}
        {data && (
          <>
            <Facts of={[
              [t('Nodes'), data.nodes?.length],
              [t('Slots'), data.slotCount],
              [t('Replicas per slot'), replicaCount(data)],
              [t('Version'), data.version],
              [t('Term'), data.term],
            ]} />
            <Part title={t('As JSON')}>
              <Rows title={t('Nodes')} rows={data.nodes} />
              <Rows title={t('Slots')} rows={data.slots} />
            </Part>
          </>
        )}
        <EffectiveSettings />
      </div>
    </Page>
  );
}
