// The whole cluster at a glance.

import { get, put } from "../api.js";
import { Charts } from "../components/charts.js";
import { actionsColumn, textColumn } from "../components/columns.js";
import { editButton, openForm } from "../components/dialog.js";
import { button, card, heading, link, part, sideBySide, stats, when } from "../components/display.js";
import { input } from "../components/fields.js";
import { table } from "../components/table.js";
import { count, endpoint, UNKNOWN } from "../format.js";
import { hasRole, invalidateSession } from "../session.js";
import { attentionCards } from "./attention.js";
import { exportDefinitions, importDefinitions } from "./definitions.js";
import { NODE_COLUMNS, partitionWarning, resetButton } from "./node.js";

/** @param {{name: string}} cluster */
function renameCluster({ name: current }) {
  openForm({
    title: "Rename cluster",
    verb: "Rename",
    fields: () => input("name", "Name", { value: current, required: true }),
    submit: ({ name }) => put("cluster-name", { name }).then(invalidateSession),
  });
}

/** A row for each protocol, and a column for each node. @param {Api.Overview} overview */
function listenersCard({ listeners = [], contexts = [] }) {
  /** @param {"protocol" | "node"} key */
  const distinct = (key) => [...new Set(listeners.map((listener) => listener[key]))].sort();
  /** @param {Api.Listener} listener */
  const address = ({ node, ip_address: ip, port }) =>
    endpoint(ip, port) + (contexts.find((web) => web.node === node && Number(web.port) === port)?.path ?? "");
  /** @type {Column<{protocol: string}>[]} */
  const nodes = distinct("node").map((node) => ({
    title: node,
    cell: ({ protocol }) => {
      const open = listeners.filter((listener) => listener.node === node && listener.protocol === protocol);
      return open.map(address).join(", ") || UNKNOWN;
    },
  }));
  const rows = distinct("protocol").map((protocol) => ({ protocol }));
  return card("Listeners", table("listeners", rows, [textColumn("Protocol", "protocol"), ...nodes]));
}

/** @type {Page} */
export const overviewPage = async () => {
  const charts = new Charts("cluster");
  /** @type {[Api.Overview, Api.Node[], View]} */
  const [overview, nodes, attention] = await Promise.all([
    get("overview", charts.query),
    hasRole("monitoring") ? get("nodes") : [],
    part("What needs attention", attentionCards()),
  ]);
  const nodeColumns = hasRole("administrator") ? [...NODE_COLUMNS, actionsColumn(resetButton)] : NODE_COLUMNS;
  const totals = overview.object_totals;
  return [
    heading(
      "Overview",
      `All virtual hosts of ${overview.cluster_name} · ${overview.product_name} ${overview.product_version}`,
      when(hasRole("administrator"), [
        editButton("Rename cluster", () => get("cluster-name"), renameCluster),
        button("Export definitions", exportDefinitions),
        button("Import definitions", importDefinitions),
      ]),
    ),
    nodes.map(partitionWarning),
    attention,
    stats({
      Messages: count(overview.queue_totals.messages),
      Queues: link(count(totals.queues), "queues"),
      Exchanges: link(count(totals.exchanges), "exchanges"),
      Connections: link(count(totals.connections), "connections"),
      Channels: link(count(totals.channels), "channels"),
      Consumers: link(count(totals.consumers), "consumers"),
    }),
    sideBySide(charts.card("depth", overview.queue_totals), charts.card("rates", overview.message_stats)),
    when(hasRole("monitoring"), [
      card("Nodes", table("nodes", nodes, nodeColumns)),
      charts.card("churn", overview.churn_rates),
      listenersCard(overview),
    ]),
  ];
};
