// A table that draws only the rows in sight, however many there are, and only the columns that have room.

import type { ComponentChildren, TargetedKeyboardEvent } from 'preact';
import { useEffect, useLayoutEffect, useMemo, useRef, useState } from 'preact/hooks';
import { param, setParams } from '../router';
import { layOut, TYPE, widthFor } from './column-layout';
import { Empty } from './parts';

export type Column<Row> = {
  title: string;
  cell: (row: Row) => ComponentChildren;
  /** In pixels at the usual size of type; those without share what is left. */
  width?: number;
  /** The table's width from which it is shown. The panel of a row tells the rest. */
  from?: number;
  /** The user or channel IDs in a cell. The column grows to fit them. */
  ids?: (row: Row) => string[];
  isNumber?: boolean;
  /** The name of this order in the address, and what rows are ordered by. */
  sort?: [string, (row: Row) => number | string];
};

type Props<Row> = {
  label: string;
  columns: Column<Row>[];
  /** Replace `columns` where there is no room for those that a row needs to make sense. */
  narrowColumns?: Column<Row>[];
  rows: Row[];
  keyOf: (row: Row) => string;
  /** Opens a row, whose key then is `open` in the address. */
  opens?: boolean;
  /** Stands there when there are no rows. */
  empty: ComponentChildren;
  /** Scrolls by itself, and asks for more near its end. */
  scrolls?: boolean;
  onEnd?: () => void;
  isBusy?: boolean;
  /** A request failed or was answered in part, so a lack of rows proves nothing. */
  isPartial?: boolean;
};

/** Rows above and below those in sight. */
const SPARE = 8;
/** So many rows before the end, more are asked for. */
const NEAR_END = 30;
/** Below this width, `narrowColumns` apply. */
const NARROW = 680;
const DESC = 'Desc';

const touch = matchMedia('(max-width: 640px)');
const huge = matchMedia('(min-width: 2400px)');
/** As `--row` in app.css. */
const rowHeight = () => (touch.matches ? 46 : huge.matches ? 38 : 34);

function sorted<Row>(rows: Row[], columns: Column<Row>[], order: string): Row[] {
  const isDown = order.endsWith(DESC);
  const name = isDown ? order.slice(0, -DESC.length) : order;
  const by = columns.find((column) => column.sort?.[0] === name)?.sort?.[1];
  if (!by) return rows;
  const sign = isDown ? -1 : 1;
  return rows.toSorted((a, b) => {
    const [x, y] = [by(a), by(b)];
    return sign * (x < y ? -1 : x > y ? 1 : 0);
  });
}

function Head<Row>({ columns, order }: { columns: Column<Row>[]; order: string }) {
  return (
    <tr>
      {columns.map(({ title, isNumber, sort }) => {
        const isOn = sort && (order === sort[0] || order === sort[0] + DESC);
        const isDown = isOn && order.endsWith(DESC);
        // Numbers are wanted from the top first.
        const next = sort && (isOn ? (isDown ? sort[0] : sort[0] + DESC) : isNumber ? sort[0] + DESC : sort[0]);
        return (
          <th key={title} scope="col" class={isNumber ? 'number' : ''} aria-sort={isOn ? (isDown ? 'descending' : 'ascending') : undefined}>
            {next ? <button type="button" onClick={() => setParams({ sort: next }, true)}>{title}</button> : title}
          </th>
        );
      })}
    </tr>
  );
}

export function Table<Row>({ label, columns: wideColumns, narrowColumns, rows, keyOf, opens, empty, scrolls, onEnd, isBusy, isPartial }: Props<Row>) {
  const box = useRef<HTMLDivElement>(null);
  const [size, setSize] = useState({ width: innerWidth, height: innerHeight });
  const [top, setTop] = useState(0);
  const [active, setActive] = useState(-1);
  const height = rowHeight();
  const columns = narrowColumns && size.width < NARROW ? narrowColumns : wideColumns;
  useLayoutEffect(() => {
    const element = box.current;
    if (!element) return;
    const measure = () => setSize({ width: element.clientWidth, height: element.clientHeight });
    const observer = new ResizeObserver(measure);
    observer.observe(element);
    measure();
    return () => observer.disconnect();
  }, []);
  const order = param('sort');
  const all = useMemo(() => sorted(rows, columns, order), [rows, columns, order]);
  // Fewer rows than before end above the place that was looked at.
  const place = Math.min(top, Math.max(0, all.length * height - size.height));
  const first = scrolls ? Math.max(0, Math.floor(place / height) - SPARE) : 0;
  const end = scrolls ? Math.min(all.length, Math.ceil((place + size.height) / height) + SPARE) : all.length;
  // ID columns only grow, so that they do not jitter during scrolling.
  const widest = useRef(new Map<string, number>()).current;
  for (const { title, ids } of columns) {
    if (ids) widest.set(title, Math.max(widest.get(title) ?? 0, widthFor(all.slice(first, end).flatMap(ids))));
  }
  const offered = columns.filter((column) => (column.from ?? 0) <= size.width);
  const seen = layOut(offered.map((column) => ({ ...column, needed: widest.get(column.title) })), size.width);
  useEffect(() => {
    if (onEnd && end + NEAR_END >= all.length) onEnd();
  });
  const open = param('open');
  const show = (row: Row | undefined) => row && setParams({ open: keyOf(row) }, true);
  const move = (event: TargetedKeyboardEvent<HTMLDivElement>) => {
    if (event.target !== event.currentTarget) return;
    if (event.key === 'Enter') return void show(all[active]);
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (!step || !opens) return;
    event.preventDefault();
    const next = Math.min(all.length - 1, Math.max(0, active + step));
    setActive(next);
    const element = event.currentTarget;
    const place = next * height;
    if (place < element.scrollTop) element.scrollTop = place;
    else if (place + 3 * height > element.scrollTop + element.clientHeight) element.scrollTop = place + 3 * height - element.clientHeight;
    if (open) show(all[next]);
  };
  return (
    <div
      ref={box}
      class={`table ${scrolls ? 'scrolls' : ''} ${isBusy ? 'busy' : ''}`}
      tabIndex={scrolls || opens ? 0 : undefined}
      role="region"
      aria-label={label}
      aria-busy={isBusy}
      onKeyDown={move}
      onScroll={(event) => scrolls && setTop(event.currentTarget.scrollTop)}
    >
      <table aria-rowcount={all.length + 1} class={opens ? 'opens' : ''}>
        <colgroup>{seen.map(({ title, width }) => <col key={title} style={width ? { width: `${width / TYPE}rem` } : {}} />)}</colgroup>
        <thead><Head columns={seen} order={order} /></thead>
        <tbody>
          {first > 0 && <tr aria-hidden="true" style={{ height: `${first * height}px` }} />}
          {all.slice(first, end).map((row, place) => {
            const key = keyOf(row);
            const index = first + place;
            return (
              <tr
                key={key}
                aria-rowindex={index + 2}
                class={`row ${index === active ? 'active' : ''} ${key === open && opens ? 'open' : ''}`}
                onClick={(event) => {
                  if (!opens || (event.target as Element).closest('a, button') || getSelection()?.toString()) return;
                  setActive(index);
                  show(row);
                }}
              >
                {seen.map(({ title, cell, ids, isNumber }) => (
                  <td key={title} class={isNumber ? 'number' : ''}>{ids ? <div class="ids" title={ids(row).join(' ')}>{cell(row)}</div> : cell(row)}</td>
                ))}
              </tr>
            );
          })}
          {end < all.length && <tr aria-hidden="true" style={{ height: `${(all.length - end) * height}px` }} />}
        </tbody>
      </table>
      {all.length === 0 && <Empty isBusy={isBusy} isPartial={isPartial}>{empty}</Empty>}
    </div>
  );
}
