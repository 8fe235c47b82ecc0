// Charts of the nodes' own samples; for ranges that nodes don't keep, of Prometheus.

import { useMemo } from 'preact/hooks';
import { withQuery } from '../api';
import { useAsk } from '../ask';
import { nodes } from '../nodes';
import { param } from '../router';
import { type Chart, ChartBox, type Samples } from '../ui/chart';
import { appCharts, clusterCharts, systemCharts } from '../ui/charts';
import { Gaps, NodeFilter, NodeMark, Page, PickFilter, Trouble } from '../ui/parts';
import { t } from '../words';

const HOUR = 3600;
const DAY = 86_400;
const RANGE = 1800;
/** How often charts of up to an hour are asked for, and longer ones. */
const [SOON_MS, LATER_MS] = [5000, 60_000];

const ranges = (): [number, string][] => [[300, t('5 min')], [RANGE, t('30 min')], [HOUR, t('1 h')], [21_600, t('6 h')], [DAY, t('1 day')], [3 * DAY, t('3 days')], [7 * DAY, t('7 days')]];

/** The charts of a range. Beyond a day they are drawn from Prometheus, which lacks some: those say so. */
function Charts({ all, range, node_id }: { all: Chart[]; range: number; node_id: string }) {
  const names = useMemo(() => all.flatMap(({ lines }) => lines.map(([name]) => name)).join(), [all]);
  const path = withQuery('/manager/samples', { range, node_id, names });
  const { data: samples, problem } = useAsk<Samples & { errors?: unknown[] }>(path, range > HOUR ? LATER_MS : SOON_MS);
  const isPast = range > DAY;
  const hasNothing = isPast && samples?.series.length === 0;
  const missing = isPast ? t('This series is not available from Prometheus. Nodes retain it for one day.') : t('No samples yet.');
  const why = problem ? t('no response') : samples ? missing : t('Loading …');
  return (
    <>
      <Trouble problem={problem} />
      <Gaps errors={samples?.errors} />
      {hasNothing && <p class="prose">{t('Prometheus has no data for these nodes yet. It must scrape /metrics on port 5300 and label each node with its id, as in deploy/single/prometheus.yml.')}</p>}
      {!hasNothing && <div class="charts">{all.map((chart) => <ChartBox key={chart.title} chart={chart} samples={samples} why={why} />)}</div>}
    </>
  );
}

function Monitor({ title, charts }: { title: string; charts: () => Chart[] }) {
  const range = Number(param('range')) || RANGE;
  const node_id = param('node_id');
  const all = useMemo(charts, []);
  const { data: setting } = useAsk<{ prometheus_on: number }>('/varz/setting');
  const isWithout = setting?.prometheus_on === 0;
  const offered = ranges().filter(([seconds]) => seconds <= DAY || seconds === range || !isWithout);
  const filters = (
    <>
      <PickFilter name="range" label={t('Time range')} options={offered.map(([seconds, text]) => [seconds === RANGE ? '' : String(seconds), text])} />
      <NodeFilter />
    </>
  );
  return (
    <Page title={title} note={<span class="row-of">{nodes.value.filter((id) => !node_id || id === node_id).map((id) => <NodeMark key={id} id={id} />)}</span>} filters={filters}>
      <div class="flow">
        {!(isWithout && range > DAY) && <Charts all={all} range={range} node_id={node_id} />}
        {isWithout && <p class="muted">{t('Nodes retain one day of samples. For longer ranges, set trace.prometheusApiUrl to a Prometheus server that scrapes them.')}</p>}
      </div>
    </Page>
  );
}

export const AppMonitorPage = () => <Monitor key="app" title={t('Users and messages')} charts={appCharts} />;
export const SystemMonitorPage = () => <Monitor key="system" title={t('Machines')} charts={systemCharts} />;
export const ClusterMonitorPage = () => <Monitor key="cluster" title={t('Replication')} charts={clusterCharts} />;
