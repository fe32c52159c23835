// An editor for tables of typed values: arguments, headers and policy definitions.

import { textOrJson } from "../format.js";
import { LargeInteger, parseJson } from "../json.js";
import { html, keyed, render } from "../vendor.js";
import { note } from "./display.js";
import { picker, valueOf } from "./fields.js";

/** @typedef {{key: string, text: string, type: string}} Entry */
/** @typedef {Record<string, string>} Shortcuts Well-known keys and their types. */

const SCALAR_TYPES = ["string", "number", "boolean"];

/** @param {unknown} value */
const typeOf = (value) => (value instanceof LargeInteger ? "number" : typeof value);

/** @type {(entry: Entry) => unknown} */
const parse = ({ key, text, type }) => {
  if (type === "string") return text;
  const invalid = new Error(`The value of "${key}" is not a valid ${type} value.`);
  let value;
  try {
    value = parseJson(text);
  } catch {
    throw invalid;
  }
  if (type !== "JSON" && typeOf(value) !== type) throw invalid;
  // The node would round an integer that does not fit into 64 bits, and an older browser has rounded it already.
  const isRounded =
    value instanceof LargeInteger
      ? BigInt.asIntN(64, BigInt(String(value))) !== BigInt(String(value))
      : type === "number" && Math.abs(value) > Number.MAX_SAFE_INTEGER;
  if (isRounded) throw new Error(`The value of "${key}" is too large.`);
  return value;
};

export class TableEditor {
  #element = Object.assign(document.createElement("fieldset"), { className: "field" });
  #label;
  #help;
  /** @type {Entry[]} */
  #entries;
  /** @type {Shortcuts} */
  #shortcuts = {};

  /**
   * @param {string} label
   * @param {Api.Table} initial
   * @param {(key: string) => string | undefined} [help] Explains a key.
   */
  constructor(label, initial = {}, help) {
    this.#help = help;
    this.#label = label;
    this.#entries = Object.entries(initial).map(([key, value]) => ({
      key,
      text: textOrJson(value),
      type: SCALAR_TYPES.includes(typeOf(value)) ? typeOf(value) : "JSON",
    }));
  }

  keys() {
    return this.#entries.map(({ key }) => key).filter(Boolean);
  }

  /** Throws if a key is missing or repeated, or a value does not have its type. @returns {Api.Table} */
  value() {
    const table = new Map();
    for (const entry of this.#entries.filter(({ key, text }) => key || text)) {
      if (!entry.key) throw new Error(`The value "${entry.text}" has no key.`);
      if (table.has(entry.key)) throw new Error(`"${entry.key}" is given twice.`);
      table.set(entry.key, parse(entry));
    }
    return Object.fromEntries(table);
  }

  /** Redraws the editor and returns its element. */
  view(shortcuts = this.#shortcuts) {
    this.#shortcuts = shortcuts;
    const unused = Object.keys(shortcuts).filter((key) => !this.#entries.some((entry) => entry.key === key));
    const buttons = ["", ...unused].map(
      (key) =>
        html`<button type="button" title=${this.#help?.(key) ?? ""} @click=${() => this.#add(key)}>
          ${key || "+ Add"}
        </button>`,
    );
    const rows = this.#entries.map((entry) => keyed(entry, this.#row(entry)));
    render(
      html`<legend>${this.#label}</legend>
        ${rows}
        <div class="row shortcuts">${buttons}</div>`,
      this.#element,
    );
    return this.#element;
  }

  /** @param {string} key */
  #add(key) {
    this.#entries.push({ key, text: "", type: this.#shortcuts[key] ?? "string" });
    this.#rowsChanged();
    [...this.#element.querySelectorAll("input")].at(key ? -1 : -2)?.focus();
  }

  /** Tells the form of an edit that no text field reports. */
  #rowsChanged() {
    this.view();
    this.#element.dispatchEvent(new Event("input", { bubbles: true }));
  }

  /** @param {Entry} entry */
  #row(entry) {
    /** @type {(part: keyof Entry) => (event: Event) => void} */
    const update = (part) => (event) => {
      entry[part] = valueOf(event);
      this.view();
    };
    const remove = () => {
      this.#entries = this.#entries.filter((other) => other !== entry);
      this.#rowsChanged();
    };
    /** @param {string} type */
    const setType = (type) => {
      entry.type = type;
      this.#rowsChanged();
    };
    return html`<div class="argument">
      <input aria-label="Key" placeholder="key" value=${entry.key} @input=${update("key")} />
      <input aria-label="Value" placeholder="value" value=${entry.text} @input=${update("text")} />
      ${picker("Value type", [...SCALAR_TYPES, "JSON"], entry.type, setType)}
      <button type="button" aria-label="Remove" @click=${remove}>×</button>
      ${note(this.#help?.(entry.key))}
    </div>`;
  }
}
