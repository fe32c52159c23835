// Shows what a policy would apply to while it is typed. The node matches, since its regular expressions are not the browser's.

import { path, post } from "../api.js";
import { badge, note, notice, when } from "../components/display.js";
import { count, errorText } from "../format.js";
import { html, render } from "../vendor.js";

const SHOWN_MATCHES = 50;
const TYPING_DELAY_MS = 200;

/** @param {Api.PolicyMatch} match */
function outcome({ outcome, other_policy: other }) {
  if (outcome === "unsupported") return badge("no effect: unsupported key", "bad");
  if (outcome === "outranked") return badge(`no effect: ${other} comes first`, "bad");
  return other ? badge(`replaces ${other}`, "warn") : badge("applies", "good");
}

/** @param {Api.Page<Api.PolicyMatch>} page */
function matches({ items, filtered_count: total }) {
  const rows = items.map(
    (match) =>
      html`<li class="row spread">
        <p>${match.name} <span class="muted">${match.type}</span></p>
        ${outcome(match)}
      </li>`,
  );
  const shown = when(total > items.length, `; these are the first ${items.length}`);
  return html`${note([total === 1 ? "1 match" : `${count(total)} matches`, shown])}
    <ul>
      ${rows}
    </ul>`;
}

/** @type {(vhost: string, draft: object) => Promise<View>} */
export const loadMatches = async (vhost, draft) =>
  matches(await post(`${path`policy-preview/${vhost}`}?page=1&page_size=${SHOWN_MATCHES}`, draft));

/** A box in a form that follows what is typed. */
export class PolicyPreview {
  /** The request that is to be shown, so that a slow reply cannot replace a later one. */
  #latest = "";
  #placeholder;

  /**
   * @param {string} label
   * @param {string} placeholder Shown until there is a draft.
   */
  constructor(label, placeholder) {
    this.element = Object.assign(document.createElement("section"), { className: "matches", ariaLabel: label });
    this.#placeholder = placeholder;
  }

  /**
   * @template {object} T
   * @param {string} scope Where the draft would be saved.
   * @param {T | null} draft Null while the form is incomplete.
   * @param {(scope: string, draft: T) => Promise<View>} load
   */
  async update(scope, draft, load) {
    const request = JSON.stringify([scope, draft]);
    if (request === this.#latest) return;
    this.#latest = request;
    await new Promise((resolve) => setTimeout(resolve, TYPING_DELAY_MS));
    if (request !== this.#latest) return;
    let view;
    try {
      view = draft && (await load(scope, draft));
    } catch (error) {
      view = notice("warn", errorText(error));
    }
    if (request === this.#latest) this.show(view ?? note(this.#placeholder));
  }

  /** @param {View} view */
  show(view) {
    render(view, this.element);
  }
}
