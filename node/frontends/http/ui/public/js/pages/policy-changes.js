// Shows what saving or deleting a policy would change and drop.

import { post } from "../api.js";
import { badge, note, notice, when } from "../components/display.js";
import { counted } from "../format.js";
import { html } from "../vendor.js";

const SHOWN_QUEUES = 50;
const PAGE = `?page=1&page_size=${SHOWN_QUEUES}`;

/** The queues that would lose the most messages come first. @type {(resource: string, policy: object) => Promise<Api.QueueChanges>} */
export const loadChanges = (resource, policy) => post(`${resource}/preview${PAGE}`, policy);

/** @type {(resource: string) => Promise<Api.QueueChanges>} */
export const loadDeletion = (resource) => post(`${resource}/deletion-preview${PAGE}`, {});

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

/** A queue that stops answering is a new risk. @param {Api.QueueChange} queue */
export const riskOf = ({ type, name, dropped }) => JSON.stringify([type, name, dropped === null]);

/** @param {Api.QueueChanges} page @returns {Effect} */
export function effectOf(page) {
  const atRisk = page.items.filter(({ warning }) => warning);
  if (!atRisk.length) return { view: null };

  const [first, ...others] = atRisk;
  return {
    view: notice("bad", `${first.name}: ${first.warning}`, when(others.length, `\n${totals(page)}`)),
    loss: page.dropped_total + page.endangered_total,
    // Beyond one page, the queues that are listed change with their depths.
    risks: page.queues_at_risk > atRisk.length ? ["more than a page"] : atRisk.map(riskOf),
    consent: "?force=true",
  };
}
