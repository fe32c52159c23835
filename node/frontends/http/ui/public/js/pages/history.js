// What happened to the cluster, and who changed what.

import { get, getCached } from "../api.js";
import { badge, empty, heading, note, notice, panel, when } from "../components/display.js";
import { picker } from "../components/fields.js";
import { pageButton, queryBox } from "../components/query-box.js";
import { dateTime, textOrJson } from "../format.js";
import { hasRole } from "../session.js";
import { query, selectedVhost, setQuery } from "../state.js";
import { html } from "../vendor.js";

const PAGE_SIZE = 50;
const FILTERS = ["category", "event", "user", "node", "search", "since", "until"];
const CATEGORIES = Object.entries({
  "": "All categories",
  cluster: "Nodes, links and alarms",
  admin: "Users, policies and commands",
  deletion: "Deletions and purges",
  drop: "Dropped messages",
  topology: "Declarations and bindings",
  login: "Refused logins",
  routine: "Expiry and temporary queues",
});
const AGES = Object.entries({ "": "Any time", "1h": "Last hour", "1d": "Last day", "7d": "Last week" });
const BUILT_IN_USERS = new Map([
  ["rmq-cli", "command line"],
  ["rmq-internal", "the node itself"],
]);

/** @type {[import("../components/display.js").Tone, RegExp][]} */
const TONES = [
  ["bad", /^alarm\.set$|\.(gone|failure|refused|dropped)$/],
  ["warn", /\.(deleted|purged|suspected|failover|relayed|stopped|draining)$/],
  ["good", /^alarm\.cleared$|\.(started|reachable|direct|revived)$/],
];

/** @param {string} user */
const author = (user) => `by ${user}${BUILT_IN_USERS.has(user) ? ` (${BUILT_IN_USERS.get(user)})` : ""}`;

/** @param {Api.HistoryEntry} entry */
function item({ time, node, event, user, vhost, name, details }) {
  const fields = Object.entries(details).filter(([, value]) => JSON.stringify(value) !== "{}");
  const tone = details.after_crash ? "bad" : TONES.find(([, pattern]) => pattern.test(event))?.[0];
  return html`<li>
    <div><time datetime=${time} title=${time}>${dateTime(Date.parse(time))}</time>${note(node)}</div>
    <div>${badge(event, tone)}${note(user && author(user))}</div>
    <div>
      ${name} <span class="muted">${when(vhost && !event.startsWith("vhost."), `in ${vhost}`)}</span>
      ${note(fields.map(([key, value]) => `${key}: ${textOrJson(value) || '""'}`).join(" · "))}
    </div>
  </li>`;
}

/** @type {Page} */
export const historyPage = async () => {
  const isAdministrator = hasRole("administrator");
  const chosen = Object.fromEntries(FILTERS.map((key) => [key, query().get(key) ?? ""]));
  // Entries about the cluster belong to no virtual host.
  const vhost = isAdministrator && chosen.category !== "cluster" ? selectedVhost() : "";
  /** @type {[{items: Api.HistoryEntry[], missing_nodes: string[]}, {name: string}[]]} */
  const [{ items, missing_nodes: missing }, nodes] = await Promise.all([
    get("history", { ...chosen, vhost, limit: PAGE_SIZE + 1 }),
    getCached("nodes?columns=name"),
  ]);
  const shown = items.slice(0, PAGE_SIZE);

  /** @type {(label: string, key: string, choices: import("../components/fields.js").Choices) => View} */
  const choice = (label, key, choices) =>
    picker(label, choices, chosen[key], (value) => setQuery({ [key]: value, until: "" }));
  const filters = [
    queryBox("Search the history", "search", "until"),
    when(isAdministrator, [queryBox("Done by user", "user", "until"), choice("Category", "category", CATEGORIES)]),
    choice("Recorded by", "node", [["", "All nodes"], ...nodes.map(({ name }) => name)]),
    choice("Time", "since", AGES),
  ];
  const pager = [
    pageButton("Latest", chosen.until, { until: "" }),
    pageButton("Older", items.length > PAGE_SIZE, { until: shown.at(-1)?.time ?? "" }),
  ];

  const scope = vhost ? `in the virtual host ${vhost}` : "to the cluster";
  return [
    heading("History", `What happened ${scope}${isAdministrator ? ", and who changed what" : ""}`),
    when(missing.length, notice("warn", `The entries of ${missing.join(", ")} are missing. Each node stores its own.`)),
    panel(
      html`<div class="row filters">${filters}</div>
        <ol class="entries" aria-label="Entries">
          ${shown.map(item)}
        </ol>
        ${when(!shown.length, empty("No entries match."))}
        <div class="row">${pager}</div>`,
    ),
  ];
};
