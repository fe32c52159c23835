// What needs attention, and why.

import { get, missingNodes, scoped } from "../api.js";
import { clientLink } from "../components/clients.js";
import { VHOST, wide } from "../components/columns.js";
import {
  badge,
  button,
  card,
  exchangeLink,
  heading,
  link,
  note,
  notice,
  part,
  queueLink,
  when,
} from "../components/display.js";
import { picker } from "../components/fields.js";
import { pagedTable, phone } from "../components/table.js";
import { age, count, words } from "../format.js";
import { query, setQuery } from "../state.js";
import { html } from "../vendor.js";
import { loadHealthCard } from "./health.js";
import { explainRoute } from "./route.js";

/** The overview shows this many findings, the most urgent. */
const ON_OVERVIEW = 8;
const URGENT = ["unavailable", "quota_reached", "dropping", "redelivery_loop", "retry_loop", "not_acknowledging"];

/** @param {Api.Finding} finding */
const tone = ({ problem }) => (URGENT.includes(problem) ? "bad" : "warn");

/** @param {Api.Finding} finding */
const problemBadge = (finding) => badge(words(finding.problem), tone(finding), finding.reason);

/** The findings about the queues of the selected virtual host, for marking them in a list. */
export class QueueFindings {
  /** @type {Map<string, Api.Finding[]>} */
  #byQueue = new Map();

  async load() {
    /** @type {Api.Finding[]} */
    const findings = await get(scoped("attention"), { columns: "kind,vhost,name,problem,reason" });
    for (const finding of findings.filter(({ kind }) => kind === "queue")) {
      const key = JSON.stringify([finding.vhost, finding.name]);
      this.#byQueue.set(key, [...(this.#byQueue.get(key) ?? []), finding]);
    }
    return null;
  }

  /** A badge for each problem of a queue, the most urgent first. @param {Api.Queue} queue */
  badges({ vhost, name }) {
    return (this.#byQueue.get(JSON.stringify([vhost, name])) ?? []).map((finding) => [problemBadge(finding), " "]);
  }
}

/** @param {Api.Finding} finding */
const explanation = ({ vhost, name, reason, client, routing_keys: keys }) => [
  reason,
  client && [" Its client is ", clientLink(client), "."],
  keys && [" ", button("Explain", () => explainRoute(vhost, name || "amq.default", keys[0]))],
];

/** @param {Api.Finding} finding */
const subjectLink = ({ kind, vhost, name }) => {
  // Only administrators can open a virtual host's page.
  if (kind === "vhost") return name;
  return (kind === "exchange" ? exchangeLink : queueLink)(vhost, name);
};

/** @param {Api.Finding} finding */
export const findingNotice = (finding) => notice(tone(finding), explanation(finding));

/** @param {Api.Finding} finding */
const vhostNote = ({ vhost, kind }) => note(when(vhost !== "/" && kind !== "vhost", `in ${vhost}`));

/** @param {Api.Finding} finding */
const item = (finding) =>
  html`<li>
    <div>${subjectLink(finding)}${vhostNote(finding)}</div>
    <div>${problemBadge(finding)}</div>
    <p>${explanation(finding)}</p>
  </li>`;

const health = () => part("The cluster's health", loadHealthCard());

export async function attentionCards() {
  /** @type {[Api.Page<Api.Finding>, View]} */
  const [{ items, filtered_count: total }, cluster] = await Promise.all([
    get("attention", { page: 1, page_size: ON_OVERVIEW }),
    health(),
  ]);
  // Without a reply from every node, no findings are no good news.
  if (!total) return cluster ?? when(!missingNodes.size, notice("good", "Nothing needs attention."));
  const queues = card(
    "Needs attention",
    html`<ul class="findings">
      ${items.map(item)}
    </ul>`,
    when(total > items.length, link(`Show all ${count(total)}`, "attention")),
  );
  return [cluster, queues];
}

/** A phone has room for one column, which therefore has the whole finding. @param {Api.Finding} finding */
const nameCell = (finding) =>
  html`${subjectLink(finding)}
  ${when(phone.matches, html`${problemBadge(finding)}${vhostNote(finding)}<p>${explanation(finding)}</p>`)}`;

/** @type {Column<Api.Finding>[]} */
const COLUMNS = [
  { title: "Name", key: "name", needs: ["kind", "problem", "reason", "client", "routing_keys"], cell: nameCell },
  wide(VHOST),
  wide({ title: "Problem", key: "problem", cell: problemBadge }),
  wide({ title: "Reason", cell: explanation }),
];

/** The API's parameters, with the node's defaults in seconds. @type {[key: string, label: string, usual: number][]} */
const THRESHOLDS = [
  ["older_than", "Older than", 3600],
  ["unacked_for", "Unacked for", 300],
  ["growing_for", "Growing for", 120],
  ["dropped_within", "Dropped within", 900],
];
const SECONDS = [30, 120, 300, 900, 3600];

/** @type {Page} */
export const attentionPage = async () => {
  const chosen = Object.fromEntries(THRESHOLDS.map(([key, , usual]) => [key, Number(query().get(key) ?? usual)]));
  const pickers = THRESHOLDS.map(([key, label]) =>
    picker(
      label,
      [...new Set([...SECONDS, chosen[key]])].map((seconds) => [String(seconds), `${label} ${age(seconds)}`]),
      String(chosen[key]),
      (seconds) => setQuery({ [key]: seconds }),
    ),
  );
  return [
    heading("Needs attention", "Problems of the cluster, its queues, exchanges and clients, the most urgent first", pickers),
    await Promise.all([health(), pagedTable("findings", scoped("attention"), COLUMNS, chosen)]),
  ];
};
