// Shows what saving or deleting a policy would change and drop.

import { ApiError, post } from "../api.js";
import { badge, note, notice, when } from "../components/display.js";
import { count, errorText } from "../format.js";
import { html } from "../vendor.js";

const SHOWN_QUEUES = 50;
const PAGE = `?page=1&page_size=${SHOWN_QUEUES}`;

/** What follows a warning, for each of the two actions. */
export const NOT_SAVED = "Nothing was saved. Save again to go ahead.";
export const NOT_DELETED = "Nothing was deleted. Delete again to go ahead.";

/** The queues that would lose the most messages come first. @type {(resource: string, policy: object) => Promise<Api.QueueChanges>} */
export const loadChanges = (resource, policy) => post(`${resource}/preview${PAGE}`, policy);

/** @type {(resource: string) => Promise<Api.QueueChanges>} */
export const loadDeletion = (resource) => post(`${resource}/deletion-preview${PAGE}`, {});

/** @type {(number: number, noun: string) => string} */
const counted = (number, noun) => `${count(number)} ${noun}${number === 1 ? "" : "s"}`;

/** Sums up all queues, also those beyond the page. Empty if none is at risk. @param {Api.QueueChanges} page */
function totals({ queues_at_risk: queues, dropped_total: dropped, endangered_total: endangered }) {
  if (!queues) return "";
  const removed = dropped ? ` In all, ${counted(dropped, "message")} would be removed at once.` : "";
  const later = endangered ? ` Up to ${counted(endangered, "message")} would be dropped later.` : "";
  return `${counted(queues, "queue")} could lose messages.${removed}${later}`;
}

/** @param {unknown} value */
const setting = (value) => (value === null ? "unset" : JSON.stringify(value));

/** @param {Api.QueueChange} queue */
const item = ({ name, type, loses_policy: lost, changes, warning, notice: remark }) =>
  html`<li>
    <p>${name} <span class="muted">${type}</span> ${when(lost, badge(`loses policy ${lost}`, "warn"))}</p>
    ${note(changes.map(({ key, from, to }) => `${key}: ${setting(from)} → ${setting(to)}`).join(" · "))}
    ${when(warning, html`<p class="loss">${warning}</p>`)} ${when(remark, note(remark))}
  </li>`;

/** @param {Api.QueueChanges} page */
export function changeList(page) {
  const { items, filtered_count: total } = page;
  const shown = when(total > items.length, `; these are the first ${items.length}`);
  const sum = totals(page);
  return html`${note([`${counted(total, "queue")} would change`, shown])} ${when(sum, html`<p class="loss">${sum}</p>`)}
    <ul>
      ${items.map(item)}
    </ul>`;
}

/** @type {(page: Api.QueueChanges, advice: string) => View} */
const lossWarning = (page, advice) => {
  const [first, ...others] = page.items.filter(({ warning }) => warning);
  if (!first) return null;
  const more = others.length ? `${totals(page) || "Other queues would lose messages too."}\n` : "";
  return notice("bad", `${first.name}: ${first.warning}\n${more}${advice}`);
};

/** Null if the request was refused, since the action itself then says why. @type {(error: unknown, advice: string) => View} */
const failureWarning = (error, advice) => {
  if ([400, 401, 403].some((status) => ApiError.is(error, status))) return null;
  return notice("bad", `Could not check whether this change drops messages: ${errorText(error)}\n${advice}`);
};

/**
 * Asks for a second click if messages are at risk or the preview failed, and is null otherwise.
 * @param {Promise<Api.QueueChanges>} preview
 * @param {string} advice
 * @param {() => void} onLoss Called if the warning names a loss.
 * @returns {Promise<View>}
 */
export const warningOf = (preview, advice, onLoss) =>
  preview.then(
    (page) => {
      const warning = lossWarning(page, advice);
      if (warning) onLoss();
      return warning;
    },
    (error) => failureWarning(error, advice),
  );
