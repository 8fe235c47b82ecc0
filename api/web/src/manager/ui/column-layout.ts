// Column widths. User and channel IDs get the room that they need, at the expense of optional columns.

/** The usual size of type, as in app.css. Widths are in pixels at this size. */
export const TYPE = 14;
/** Cell padding, and a margin for tabular digits, which a canvas cannot measure. */
const PADDING = 44;
/** Longer IDs wrap onto a second line. */
const ID_WIDTH_MAX = 560;
/** The minimum of a column without a width. */
const FLEXIBLE_MIN = 150;

const canvas = document.createElement('canvas').getContext('2d');

/** The column width that fits each of the IDs on one line. */
export function widthFor(ids: string[]): number {
  if (!canvas) return 0;
  canvas.font = `${TYPE}px ${getComputedStyle(document.body).fontFamily}`;
  const widths = ids.map((id) => canvas.measureText(id.slice(0, 200).replace(/\d/g, '0')).width);
  return Math.min(ID_WIDTH_MAX, Math.ceil(Math.max(0, ...widths)) + PADDING);
}

/** Only ID columns have `needed`. */
type Sized = { width?: number; from?: number; needed?: number };

const wanted = ({ width = FLEXIBLE_MIN, needed = 0 }: Sized) => Math.max(width, needed);
const total = (columns: Sized[]) => columns.reduce((sum, column) => sum + wanted(column), 0);

/** The columns that fit into `room`, with their widths. */
export function layOut<Column extends Sized>(columns: Column[], room: number): Column[] {
  if (!columns.some(({ needed }) => needed)) return columns;
  let shown = columns;
  const optional = columns.filter(({ from, needed }) => from && !needed).toSorted((a, b) => (b.from ?? 0) - (a.from ?? 0));
  for (const column of optional) {
    if (total(shown) > room) shown = shown.filter((other) => other !== column);
  }
  // If that is not enough, the ID columns share what is left, and wrap.
  const isTight = total(shown) > room;
  return shown.map((column) => (column.needed && column.width ? { ...column, width: isTight ? undefined : wanted(column) } : column));
}
