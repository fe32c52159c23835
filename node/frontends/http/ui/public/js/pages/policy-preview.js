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

export class PolicyPreview {
  element = Object.assign(document.createElement("section"), { className: "matches", ariaLabel: "Matches" });
  /** The request that is to be shown, so that a slow reply cannot replace a later one. */
  #latest = "";

  /**
   * @param {string} vhost
   * @param {object | null} draft Null until there is a pattern.
   */
  async update(vhost, draft) {
    const request = JSON.stringify([vhost, draft]);
    if (request === this.#latest) return;
    this.#latest = request;
    await new Promise((resolve) => setTimeout(resolve, TYPING_DELAY_MS));
    if (request !== this.#latest) return;
    let view;
    try {
      view = draft && matches(await post(`${path`policy-preview/${vhost}`}?page=1&page_size=${SHOWN_MATCHES}`, draft));
    } catch (error) {
      view = notice("warn", errorText(error));
    }
    if (request === this.#latest) render(view ?? note("What the pattern matches appears here."), this.element);
  }
}
