// Table columns that many pages share.

import { count, rate } from "../format.js";
import { pairs, stateBadge } from "./display.js";

/** The value at a dotted path. @type {(row: unknown, key: string) => unknown} */
export const valueAt = (row, key) => key.split(".").reduce((value, name) => Object(value)[name], row);

/** @type {(title: string, key: string) => Column<unknown>} */
export const textColumn = (title, key) => ({ title, key });

/** @type {(title: string, key: string, format?: (value: unknown) => string) => Column<unknown>} */
export const numberColumn = (title, key, format = count) => ({
  title,
  key,
  numeric: true,
  cell: (row) => format(valueAt(row, key)),
});

/** @type {(title: string, counter: string) => Column<unknown>} */
export const rateColumn = (title, counter) => numberColumn(title, `message_stats.${counter}_details.rate`, rate);

/** @type {(key?: string) => Column<unknown>} */
export const stateColumn = (key = "state") => ({
  title: "State",
  key,
  cell: (row) => stateBadge(valueAt(row, key)?.toString()),
});

/** @type {(title: string, key: string) => Column<unknown>} */
export const pairsColumn = (title, key) => ({ title, needs: [key], cell: (row) => pairs(Object(valueAt(row, key))) });

/** @type {<T>(cell: (row: T) => View) => Column<T>} */
export const actionsColumn = (cell) => ({ title: "Actions", numeric: true, cell });

/** Hidden until it is chosen. @type {<T>(column: Column<T>) => Column<T>} */
export const optional = (column) => ({ ...column, hidden: true });

/** Hidden on a phone until it is chosen. @type {<T>(column: Column<T>) => Column<T>} */
export const wide = (column) => ({ ...column, wide: true });

export const VHOST = textColumn("Virtual host", "vhost");
export const NODE = textColumn("Node", "node");
