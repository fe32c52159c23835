// Tables with sorting, filtering, paging and a column chooser. All but the choice of columns is kept in the URL.

import { ApiError, get } from "../api.js";
import { count, errorText, plain } from "../format.js";
import { query, refresh, setPreference, setQuery, stored } from "../state.js";
import { html } from "../vendor.js";
import { valueAt } from "./columns.js";
import { empty, notice, panel, when } from "./display.js";
import { toggle } from "./fields.js";
import { queryBox } from "./query-box.js";

const PAGE_SIZE = 50;
/** Tables of loaded rows have no toolbar up to this length. */
const SHORT_TABLE = 10;
const collator = new Intl.Collator("en", { numeric: true });
export const phone = matchMedia("(width < 800px)");

phone.addEventListener("change", refresh);

/** @param {{hidden?: boolean, wide?: boolean}} column */
const defaultChoice = ({ hidden, wide }) => (hidden || (wide && phone.matches) ? "hide" : "show");

/** @template T */
class Table {
  /**
   * @param {string} noun What the rows are, in the plural.
   * @param {Column<T>[]} columns
   * @param {string} prefix Distinguishes the query keys of tables on one page.
   */
  constructor(noun, columns, prefix) {
    const state = query();
    this.noun = noun;
    this.columns = columns;
    this.prefix = prefix;
    this.filter = state.get(`${prefix}filter`) ?? "";
    this.regex = state.has(`${prefix}regex`);
    this.sort = state.get(`${prefix}sort`) ?? "";
    this.reverse = state.has(`${prefix}reverse`);
    this.page = Math.max(1, parseInt(state.get(`${prefix}page`) ?? "") || 1);
    this.visible = columns.filter((column) => (stored(this.#preference(column)) ?? defaultChoice(column)) === "show");
  }

  /** @param {Column<T>} column */
  #preference(column) {
    return `column:${this.noun}:${column.title}`;
  }

  /** @param {Record<string, string>} changes */
  #update(changes) {
    setQuery(
      Object.fromEntries(Object.entries({ page: "", ...changes }).map(([key, value]) => [this.prefix + key, value])),
    );
  }

  toolbar() {
    const choices = this.columns.slice(1).map((column) => {
      const shown = this.visible.includes(column);
      return toggle(column.title, shown, () => setPreference(this.#preference(column), shown ? "hide" : "show"));
    });
    return html`<div class="row">
      ${queryBox(`Filter ${this.noun}`, `${this.prefix}filter`, `${this.prefix}page`)}
      ${toggle("Regex", this.regex, () => this.#update({ regex: this.regex ? "" : "1" }))}
      <details class="chooser">
        <summary>Columns</summary>
        <div class="card">${choices}</div>
      </details>
    </div>`;
  }

  /** @param {Column<T>} column */
  #header({ title, key = "", numeric }) {
    const sorted = key && key === this.sort;
    const direction = this.reverse ? "descending" : "ascending";
    const reverse = sorted ? !this.reverse : numeric;
    const sort = () => this.#update({ sort: key, reverse: reverse ? "1" : "" });
    return html`<th class=${numeric ? "numeric" : ""} aria-sort=${sorted ? direction : "none"}>
      ${key ? html`<button @click=${sort}>${title}</button>` : title}
    </th>`;
  }

  /** @param {T} row */
  #row(row) {
    const cells = this.visible.map(
      ({ cell, key = "", numeric }) =>
        html`<td class=${numeric ? "numeric" : ""}>${cell ? cell(row) : plain(valueAt(row, key))}</td>`,
    );
    return html`<tr>
      ${cells}
    </tr>`;
  }

  /** @param {number} total */
  #pager(total) {
    const last = Math.min(this.page * PAGE_SIZE, total);
    /** @param {number} step */
    const turn = (step) => () => this.#update({ page: String(this.page + step) });
    return html`<div class="row spread">
      <span class="muted">${count((this.page - 1) * PAGE_SIZE + 1)}–${count(last)} of ${count(total)}</span>
      <div class="row">
        <button ?disabled=${this.page === 1} @click=${turn(-1)}>Previous</button>
        <button ?disabled=${last === total} @click=${turn(1)}>Next</button>
      </div>
    </div>`;
  }

  /** @param {Api.Page<T>} page */
  body({ items, filtered_count }) {
    if (!items.length) return empty(this.filter ? `No ${this.noun} match the filter.` : `No ${this.noun}.`);
    return html`<div class="scroll">
        <table class="table" aria-label=${this.noun}>
          <thead>
            <tr>
              ${this.visible.map((column) => this.#header(column))}
            </tr>
          </thead>
          <tbody>
            ${items.map((row) => this.#row(row))}
          </tbody>
        </table>
      </div>
      ${when(filtered_count > PAGE_SIZE, this.#pager(filtered_count))}`;
  }

  /** The current page of `rows`. Throws on an invalid regex. @param {T[]} rows */
  select(rows) {
    const pattern = this.regex ? new RegExp(this.filter, "i") : null;
    /** @param {string} text */
    const matches = (text) => pattern?.test(text) ?? text.toLowerCase().includes(this.filter.toLowerCase());
    const fields = this.columns.flatMap(({ key, searched = [] }) => (key ? [key, ...searched] : searched));
    const found = rows.filter((row) => fields.some((field) => matches(plain(valueAt(row, field)))));
    if (this.sort) found.sort((a, b) => compare(valueAt(a, this.sort), valueAt(b, this.sort)));
    if (this.reverse) found.reverse();
    this.page = Math.min(this.page, Math.ceil(found.length / PAGE_SIZE));
    return { items: found.slice((this.page - 1) * PAGE_SIZE, this.page * PAGE_SIZE), filtered_count: found.length };
  }

  /**
   * Fetches the visible columns of the current page, or of the first if that page is gone.
   * @param {string} resource
   * @param {Api.Query} parameters
   * @returns {Promise<Api.Page<T>>}
   */
  async fetch(resource, parameters) {
    const fields = this.visible.flatMap(({ key, needs = [] }) => (key ? [key, ...needs] : needs));
    try {
      return await get(resource, {
        ...parameters,
        ...(this.sort && { sort: this.sort, sort_reverse: this.reverse }),
        ...(this.filter && { name: this.filter, use_regex: this.regex }),
        page: this.page,
        page_size: PAGE_SIZE,
        columns: [...new Set(["name", "vhost", ...fields])].join(),
      });
    } catch (error) {
      if (!ApiError.is(error, 400) || this.page === 1) throw error;
      this.page = 1;
      return this.fetch(resource, parameters);
    }
  }
}

/** @type {(a: unknown, b: unknown) => number} */
const compare = (a, b) =>
  typeof a === "number" && typeof b === "number" ? a - b : collator.compare(plain(a), plain(b));

/** A table of rows that are already loaded. @type {<T>(noun: string, rows: T[], columns: Column<NoInfer<T>>[]) => View} */
export const table = (noun, rows, columns) => {
  const state = new Table(noun, columns, `${noun.replaceAll(" ", "-")}.`);
  const needsToolbar =
    rows.length > SHORT_TABLE || state.filter || (rows.length && state.visible.length < columns.length);
  const toolbar = when(needsToolbar, state.toolbar());
  try {
    return [toolbar, state.body(state.select(rows))];
  } catch (error) {
    return [toolbar, notice("bad", errorText(error))];
  }
};

/** One page of rows in their given order, which the caller filters and pages. @type {<T>(noun: string, rows: T[], columns: Column<NoInfer<T>>[]) => View} */
export const plainTable = (noun, rows, columns) => {
  // A column without a key offers no sorting.
  const unsorted = columns.map(({ key = "", ...column }) => ({
    cell: (/** @type {unknown} */ row) => plain(valueAt(row, key)),
    ...column,
  }));
  return new Table(noun, unsorted, "").body({ items: rows, filtered_count: 0 });
};

/**
 * A table that the server sorts, filters and pages. `extra` loads, at the same time, what its cells need beside the rows.
 * @type {<T>(noun: string, resource: string, columns: Column<T>[], parameters?: Api.Query, extra?: Promise<unknown>) => Promise<View>}
 */
export const pagedTable = async (noun, resource, columns, parameters = {}, extra) => {
  const state = new Table(noun, columns, "");
  try {
    const [page] = await Promise.all([state.fetch(resource, parameters), extra]);
    return panel([state.toolbar(), state.body(page)]);
  } catch (error) {
    if (!ApiError.is(error, 400)) throw error;
    return panel([state.toolbar(), notice("bad", errorText(error))]);
  }
};
