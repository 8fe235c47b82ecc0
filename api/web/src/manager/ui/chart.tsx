// Time series, one line a node. All charts of a page share their cursor.

import { signal } from '@preact/signals';
import { useEffect, useMemo, useRef, useState } from 'preact/hooks';
import uPlot from 'uplot';
import { moment, NONE, tick } from '../format';
import { nodeColour, nodes } from '../nodes';
import { dark } from './theme';

export type Series = { name: string; node_id: string; values: (number | null)[] };
export type Samples = { step_s: number; from: number; count: number; series: Series[] };

export type Chart = {
  title: string;
  /** Names of samples, each with what it is called where there are several. Of two the second is dashed; more have
   * colours of their own, and are of all nodes together. */
  lines: [string, string][];
  format: (value: number) => string;
  /** What nodes have is added up: lines of several kinds and nodes would hide each other. */
  isSum?: boolean;
  /** Counts in steps of 1024. */
  isBinary?: boolean;
};

const HEIGHT = 132;
/** Room for values at the left. */
const LEFT = 62;
/** An older value, such as the last one of a stopped node, is not shown as current. */
const CURRENT_SAMPLES = 3;
const DASH = [4, 3];
const KINDS = ['var(--accent)', 'var(--busy)', 'var(--bad)', 'var(--muted)'];
/** Where lines of an axis may stand that counts bytes. */
const BINARY = Array.from({ length: 50 }, (_, power) => 2 ** power);

const colourOf = (name: string) => getComputedStyle(document.documentElement).getPropertyValue(name).trim();
/** The place in time that is pointed at, of all charts. */
const pointed = signal<number | null>(null);

/** A canvas knows no variables. */
const drawn = (colour: string) => colourOf(/--[\w-]+/.exec(colour)?.[0] ?? '--ink');

/** How a line is drawn: by its node, or by its kind. */
function lineOf({ lines }: Chart, { name, node_id }: Series): { colour: string; isDashed: boolean } {
  const place = lines.findIndex(([line]) => line === name);
  return lines.length > 2 ? { colour: KINDS[place] ?? '', isDashed: false } : { colour: nodeColour(node_id), isDashed: place > 0 };
}

function options(width: number, chart: Chart, series: Series[]): uPlot.Options {
  const axis = { stroke: colourOf('--muted'), grid: { stroke: colourOf('--line'), width: 1 }, ticks: { show: false }, font: `11px ${colourOf('--font')}` };
  return {
    width,
    height: HEIGHT,
    legend: { show: false },
    padding: [8, 16, 0, 0],
    cursor: { y: false, drag: { x: false, y: false }, sync: { key: 'all' }, points: { size: 5 } },
    hooks: { setCursor: [(plot) => (pointed.value = plot.cursor.idx ?? null)] },
    scales: { y: { range: (_plot, _min, max) => [0, max > 0 ? max * 1.1 : 1] } },
    axes: [
      { ...axis, size: 22, space: width < 400 ? 48 : 80, values: (_plot, at, _axis, _space, step) => at.map((s) => tick(s * 1000, step)), grid: { show: false } },
      { ...axis, size: LEFT, space: 34, values: (_plot, at) => at.map((value) => chart.format(value)), ...(chart.isBinary && { incrs: BINARY }) },
    ],
    series: [
      {},
      ...series.map((one) => {
        const { colour, isDashed } = lineOf(chart, one);
        return { stroke: drawn(colour), width: 1.5, dash: isDashed ? DASH : [], points: { show: false } };
      }),
    ],
  };
}

/** The values at the pointer with their time, else the newest, by kind and node. */
function Values({ chart, series, times }: { chart: Chart; series: Series[]; times: ArrayLike<number> }) {
  const at = pointed.value;
  const value = (one: Series) => {
    const now = at === null ? one.values.slice(-CURRENT_SAMPLES).findLast((v) => v !== null) : one.values[at];
    return now === null || now === undefined ? NONE : chart.format(now);
  };
  return (
    <p class="values">
      {at !== null && series.length > 0 && <time class="muted">{moment(1000 * (times[at] ?? 0))}</time>}
      {chart.lines.map(([name, kind]) => (
        <span key={name}>
          {kind && <span class="muted">{kind}</span>}
          {series.length > 0 && !series.some((one) => one.name === name) && NONE}
          {series.filter((one) => one.name === name).map((one) => {
            const { colour, isDashed } = lineOf(chart, one);
            return <span key={one.node_id} title={one.node_id}><i class={isDashed ? 'dashed' : ''} style={{ color: colour }} />{value(one)}</span>;
          })}
        </span>
      ))}
    </p>
  );
}

/** One series a name, of what all nodes have together. */
function added(series: Series[], names: string[]): Series[] {
  return names.flatMap((name) => {
    const [first, ...rest] = series.filter((one) => one.name === name);
    if (!first || !rest.length) return first ? [first] : [];
    const values = first.values.map((value, place) => {
      const all = [value, ...rest.map(({ values }) => values[place] ?? null)].filter((one) => one !== null);
      return all.length ? all.reduce((sum, one) => sum + one, 0) : null;
    });
    return [{ name, node_id: '', values }];
  });
}

export function ChartBox({ chart, samples, why }: { chart: Chart; samples: Samples | undefined; why: string }) {
  const box = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot | undefined>(undefined);
  const [width, setWidth] = useState(0);
  const series = useMemo(() => {
    const names = chart.lines.map(([name]) => name);
    const found = (samples?.series ?? []).filter(({ name, values }) => names.includes(name) && values.some((value) => value !== null));
    return chart.isSum ? added(found, names) : found;
  }, [chart, samples]);
  const data = useMemo((): uPlot.AlignedData => {
    const { from = 0, step_s = 1, count = 0 } = samples ?? {};
    return [Array.from({ length: count }, (_, place) => from + place * step_s), ...series.map(({ values }) => values)];
  }, [samples, series]);
  useEffect(() => {
    const element = box.current;
    if (!element) return;
    const observer = new ResizeObserver(() => setWidth(element.clientWidth));
    observer.observe(element);
    return () => observer.disconnect();
  }, []);
  const shape = series.map(({ name, node_id }) => `${name} ${node_id}`).join();
  useEffect(() => {
    if (!box.current || !width || !series.length) return;
    const made = (plot.current = new uPlot(options(width, chart, series), data, box.current));
    return () => {
      made.destroy();
      plot.current = undefined;
    };
  }, [chart, shape, width, dark.value, nodes.value]);
  useEffect(() => plot.current?.setData(data), [data]);
  return (
    <figure class="chart">
      <figcaption>
        <h3>{chart.title}</h3>
        <Values chart={chart} series={series} times={data[0]} />
      </figcaption>
      <div ref={box} class="plot" onMouseLeave={() => (pointed.value = null)}>{!series.length && <p class="empty">{why}</p>}</div>
    </figure>
  );
}

/** A small line without axes; gaps stay gaps. */
export function Spark({ values }: { values: (number | null)[] }) {
  const max = Math.max(...values.map((value) => value ?? 0), 1e-9);
  const [width, height] = [values.length - 1, 28];
  const runs: string[][] = [[]];
  values.forEach((value, place) => {
    if (value === null) runs.push([]);
    else runs.at(-1)?.push(`${place} ${(height - 1 - (value / max) * (height - 3)).toFixed(2)}`);
  });
  return (
    <svg class="spark" viewBox={`0 0 ${Math.max(1, width)} ${height}`} preserveAspectRatio="none" aria-hidden="true">
      {runs.filter((run) => run.length > 1).map((run) => {
        const [first = '', last = ''] = [run[0], run.at(-1)].map((point) => point?.split(' ')[0]);
        return (
          <g key={first}>
            <path class="area" d={`M${first} ${height}L${run.join('L')}L${last} ${height}Z`} />
            <path d={`M${run.join('L')}`} />
          </g>
        );
      })}
    </svg>
  );
}
