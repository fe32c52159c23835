// Shows what saving a policy would change and drop.

import { ApiError, post } from "../api.js";
import { badge, note, notice, when } from "../components/display.js";
import { count, errorText } from "../format.js";
import { html } from "../vendor.js";

const SHOWN_QUEUES = 50;
const NOT_SAVED = "Nothing was saved. Save again to go ahead.";

/** The queues that would lose messages come first. @type {(resource: string, policy: object) => Promise<Api.Page<Api.QueueChange>>} */
export const loadChanges = (resource, policy) => post(`${resource}/preview?page=1&page_size=${SHOWN_QUEUES}`, policy);

/** @param {unknown} value */
const setting = (value) => (value === null ? "unset" : JSON.stringify(value));

/** @param {Api.QueueChange} queue */
const item = ({ name, type, loses_policy: lost, changes, warning }) =>
  html`<li>
    <p>${name} <span class="muted">${type}</span> ${when(lost, badge(`loses policy ${lost}`, "warn"))}</p>
    ${note(changes.map(({ key, from, to }) => `${key}: ${setting(from)} → ${setting(to)}`).join(" · "))}
    ${when(warning, html`<p class="loss">${warning}</p>`)}
  </li>`;

/** @param {Api.Page<Api.QueueChange>} page */
export function changeList({ items, filtered_count: total }) {
  const shown = when(total > items.length, `; these are the first ${items.length}`);
  return html`${note([`${count(total)} ${total === 1 ? "queue" : "queues"} would change`, shown])}
    <ul>
      ${items.map(item)}
    </ul>`;
}

/** Asks for a second click if messages are at risk, and is null otherwise. @param {Api.Page<Api.QueueChange>} page */
export function lossWarning({ items }) {
  const [first, ...others] = items.filter(({ warning }) => warning);
  if (!first) return null;
  const more = others.length ? "Other queues would lose messages too.\n" : "";
  return notice("bad", `${first.name}: ${first.warning}\n${more}${NOT_SAVED}`);
}

/** Asks for a second click if the preview failed. Null if the policy was refused, since saving then says why. @param {unknown} error */
export function failureWarning(error) {
  if ([400, 401, 403].some((status) => ApiError.is(error, status))) return null;
  return notice("bad", `Could not check whether this policy drops messages: ${errorText(error)}\n${NOT_SAVED}`);
}
