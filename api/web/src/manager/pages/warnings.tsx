// Recent warnings and errors from the logs of all nodes.

import { isPartial } from '../ask';
import { count, fullMoment, moment } from '../format';
import { type Failure, useOverview } from '../overview';
import { Empty, Gaps, NodeMark, Page, Trouble } from '../ui/parts';
import { t } from '../words';

type Matter = Failure & { nodes: string[] };

/** What several nodes say alike, but for names and numbers, is one matter. Errors stand first. */
function matters(failures: Failure[]): Matter[] {
  const all = new Map<string, Matter>();
  for (const one of failures) {
    const key = one.text.replace(/"[^"]*"|\d+/g, '');
    const { nodes = [], count = 0 } = all.get(key) ?? {};
    const newest = all.get(key) ?? one;
    all.set(key, { ...newest, count: count + one.count, nodes: [...nodes, one.node_id] });
  }
  return [...all.values()].toSorted((a, b) => Number(b.level === 'error') - Number(a.level === 'error'));
}

function Matters({ of }: { of: Matter[] }) {
  return (
    <ul class="failures">
      {of.map(({ nodes, time, level, text, count: many }) => (
        <li key={text}>
          <p class={`code ${level}`} lang="en">{text}</p>
          <small class="row-of">
            {[...new Set(nodes)].toSorted().map((id) => <NodeMark key={id} id={id} />)}
            <time title={fullMoment(time)}>{moment(time)}</time>
            {many > 1 && <span>{t('{0} times', count(many))}</span>}
          </small>
        </li>
      ))}
    </ul>
  );
}

export function WarningsPage() {
  const { data, problem } = useOverview();
  return (
    <Page title={t('Log warnings')} note={t('Quoted from the logs; they may no longer apply. The full logs are on standard output and in logger.dir.')}>
      <div class="flow">
        <Trouble problem={problem} />
        <Gaps errors={data?.errors} />
        {!data?.failures.length && <Empty isBusy={!data && !problem} isPartial={isPartial(problem, data?.errors)}>{t('No recent warnings.')}</Empty>}
        <Matters of={matters(data?.failures ?? [])} />
      </div>
    </Page>
  );
}
