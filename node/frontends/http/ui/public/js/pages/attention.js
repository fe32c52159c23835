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
import { age, count, errorText, words } from "../format.js";
import { query, selectedVhost, setQuery } from "../state.js";
import { html } from "../vendor.js";
import { loadForwardingFailures } from "./forwarding-failures.js";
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
  if (kind === "shovel") return link(name, "shovels");
  if (kind === "link") return link(name, "federation");
  return (kind === "exchange" ? exchangeLink : queueLink)(vhost, name);
};

/** @param {Api.Finding} finding */
export const findingNotice = (finding) => notice(tone(finding), explanation(finding));

/** @param {Api.Finding} finding */
const vhostNote = ({ vhost, kind }) => note(when(vhost && vhost !== "/" && kind !== "vhost", `in ${vhost}`));

/** @param {Api.Finding} finding */
const item = (finding) =>
  html`<li>
    <div>${subjectLink(finding)}${vhostNote(finding)}</div>
    <div>${problemBadge(finding)}</div>
    <p>${explanation(finding)}</p>
  </li>`;

const health = () => part("The cluster's health", loadHealthCard());

/** @param {Api.Finding[]} findings */
const findingList = (findings) =>
  html`<ul class="findings">
    ${findings.map(item)}
  </ul>`;

/** @param {string} vhost @returns {Promise<{failures: Api.Finding[], warning?: View}>} */
const forwarding = (vhost) =>
  loadForwardingFailures(vhost).then(
    (failures) => ({ failures }),
    (error) => ({ failures: [], warning: notice("warn", `Shovels and links failed to load: ${errorText(error)}`) }),
  );

export async function attentionCards() {
  /** @type {Promise<Api.Page<Api.Finding>>} */
  const listed = get("attention", { page: 1, page_size: ON_OVERVIEW });
  const [page, cluster, { failures, warning }] = await Promise.all([listed, health(), forwarding("")]);
  const total = page.filtered_count + failures.length;
  // Without a reply from every node, no findings are no good news.
  if (!total) return cluster ?? warning ?? when(!missingNodes.size, notice("good", "Nothing needs attention."));

  const urgent = page.items.filter(({ problem }) => URGENT.includes(problem));
  const items = [...urgent, ...failures, ...page.items.slice(urgent.length)].slice(0, ON_OVERVIEW);
  const all = when(total > items.length, link(`Show all ${count(total)}`, "attention"));
  return [cluster, warning, card("Needs attention", findingList(items), all)];
}

async function forwardingCard() {
  const { failures, warning } = await forwarding(selectedVhost());
  return warning ?? when(failures.length, card("Shovels and federation links", findingList(failures)));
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
    await Promise.all([health(), forwardingCard(), pagedTable("findings", scoped("attention"), COLUMNS, chosen)]),
  ];
};
