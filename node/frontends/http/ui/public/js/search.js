// Finds pages and objects by name.

import { get } from "./api.js";
import { CLIENT_NAME_FIELDS, clientName } from "./components/clients.js";
import { createDialog } from "./components/dialog.js";
import { empty, note, notice, when } from "./components/display.js";
import { valueOf } from "./components/fields.js";
import { count, errorText } from "./format.js";
import { allowedSections } from "./routes.js";
import { href } from "./state.js";
import { html, render } from "./vendor.js";

/** @typedef {{name: string, kind: string, target: string}} Match */

const MATCHES_PER_KIND = 6;
const TYPING_DELAY_MS = 150;

/** By section. @type {Record<string, string>} */
const KINDS = {
  queues: "Queue",
  exchanges: "Exchange",
  connections: "Connection",
  vhosts: "Virtual host",
  users: "User",
};

/** @type {(text: string) => Match[]} */
const findPages = (text) =>
  allowedSections()
    .filter(({ title }) => title.toLowerCase().includes(text.toLowerCase()))
    .map(({ title, path }) => ({ name: title, kind: "Page", target: href(path) }));

/** @type {(collection: string, filter: Api.Query) => Promise<Api.Page<Match>>} */
const listMatches = async (collection, filter) => {
  /** @type {Api.Page<Api.Named & Partial<Api.Client>>} */
  const { items, filtered_count } = await get(collection, {
    ...filter,
    page: 1,
    page_size: MATCHES_PER_KIND,
    columns: ["name", "vhost", "user", ...CLIENT_NAME_FIELDS].join(),
    match_client: true,
    disable_stats: true,
  });
  const matches = items.map((item) => {
    const { name, vhost, user } = item;
    if (collection === "connections")
      return { name: clientName(item) || name, kind: `Connection of ${user} in ${vhost}`, target: href(collection, name) };
    return {
      name,
      kind: vhost ? `${KINDS[collection]} in ${vhost}` : KINDS[collection],
      target: vhost ? href(collection, vhost, name) : href(collection, name),
    };
  });
  return { items: matches, filtered_count };
};

/** @type {(collection: string, text: string) => Promise<Api.Page<Match>>} */
const findObjects = async (collection, text) => {
  const page = await listMatches(collection, { name: text });
  if (page.filtered_count === page.items.length) return page;

  // The object with exactly this name may be on a later page.
  const escaped = text.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&");
  const { items: exact } = await listMatches(collection, { name: `^${escaped}$`, use_regex: true });
  const others = page.items.filter(({ target }) => !exact.some((match) => match.target === target));
  return { ...page, items: [...exact, ...others].slice(0, MATCHES_PER_KIND) };
};

/** Exact matches come first, and then those that differ only in case. @type {(matches: Match[], text: string) => Match[]} */
const ranked = (matches, text) => {
  /** @param {Match} match */
  const rank = ({ name }) => Number(name !== text) + Number(name.toLowerCase() !== text.toLowerCase());
  return matches.toSorted((a, b) => rank(a) - rank(b));
};

class Search {
  dialog = createDialog("Search");
  #text = "";
  #matches = findPages("");
  #selected = 0;
  /** @type {View} */
  #status;

  /** @param {Event} event */
  async #typed(event) {
    const text = (this.#text = valueOf(event));
    this.#matches = findPages(text);
    this.#selected = 0;
    this.#status = when(text, empty("Searching…"));
    this.draw();
    await new Promise((resolve) => setTimeout(resolve, TYPING_DELAY_MS));
    if (!text || text !== this.#text) return;
    try {
      const sections = allowedSections().filter(({ path }) => path in KINDS);
      const found = await Promise.all(sections.map(({ path }) => findObjects(path, text)));
      if (text !== this.#text) return;
      this.#matches = ranked([...findPages(text), ...found.flatMap(({ items }) => items)], text);
      const omitted = found.reduce((sum, page) => sum + page.filtered_count - page.items.length, 0);
      this.#status = this.#matches.length
        ? note(when(omitted, `${count(omitted)} more not shown. Type more of the name.`))
        : empty("Nothing has this name.");
    } catch (error) {
      this.#status = notice("bad", errorText(error));
    }
    this.draw();
  }

  /** @param {KeyboardEvent} event */
  #pressed(event) {
    const links = this.dialog.querySelectorAll("a");
    const step = { ArrowDown: 1, ArrowUp: -1, Enter: 0 }[event.key];
    if (step === undefined || !links.length) return;
    event.preventDefault();
    if (event.key === "Enter") return links[this.#selected].click();
    this.#selected = (this.#selected + step + links.length) % links.length;
    links[this.#selected].scrollIntoView({ block: "nearest" });
    this.draw();
  }

  draw() {
    const options = this.#matches.map(
      ({ name, kind, target }, index) =>
        html`<a
          id="match-${index}"
          class="row spread"
          role="option"
          aria-selected=${index === this.#selected}
          href=${target}
          >${name} ${note(kind)}</a
        >`,
    );
    const view = html`<div class="stack">
      <input
        role="combobox"
        aria-label="Search"
        aria-expanded="true"
        aria-controls="matches"
        aria-activedescendant="match-${this.#selected}"
        placeholder="A queue, exchange, client, user or page"
        @input=${this.#typed}
        @keydown=${this.#pressed}
      />
      <div id="matches" class="results" role="listbox" @click=${() => this.dialog.close()}>${options}</div>
      ${this.#status} ${note("↑ ↓ select · Enter opens · Esc closes · ? on any page lists the shortcuts")}
    </div>`;
    render(view, this.dialog, { host: this });
  }
}

export function openSearch() {
  const search = new Search();
  search.dialog.setAttribute("closedby", "any");
  search.draw();
  search.dialog.showModal();
}
