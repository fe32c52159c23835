// One node: resources, alarms and maintenance mode.

import { get, path, post, remove } from "../api.js";
import { Charts } from "../components/charts.js";
import { numberColumn, textColumn, VHOST, wide } from "../components/columns.js";
import { confirmButton } from "../components/dialog.js";
import {
  badge,
  bar,
  bars,
  card,
  facts,
  heading,
  link,
  note,
  notice,
  part,
  queueLink,
  sideBySide,
  stateBadge,
  stats,
  when,
} from "../components/display.js";
import { table } from "../components/table.js";
import { bytes, count, duration, UNKNOWN, words } from "../format.js";
import { hasRole } from "../session.js";
import { ioCard, linksCard, loginsCard } from "./node-activity.js";

const MEMORY_WARNING_RATIO = 0.8;
/** Virtual hosts and queues whose disk space is shown. */
const LARGEST = 10;

/** What RabbitMQ's memory categories hold in Warren. @type {Record<string, string>} */
const MEMORY_LABELS = {
  other_proc: "Heap",
  quorum_ets: "Queue log store",
  metadata_store_ets: "Metadata log store",
  allocated_unused: "Held by the allocator",
  other_system: "Code and stacks",
};

/** @param {Api.Node | Api.ClusterNode} node */
export function nodeState(node) {
  if (!node.running) return stateBadge("down");
  return stateBadge(node.being_drained ? "maintenance" : "running");
}

/** @param {Api.Node} node */
export const partitionWarning = (node) =>
  when(node.partitions?.length, notice("bad", `${node.name} is partitioned from ${node.partitions?.join(", ")}.`));

/** @param {Api.Node} node */
const nodeWarnings = (node) => [
  when(!node.running, notice("bad", `${node.name} is down or unreachable.`)),
  when(node.mem_alarm, notice("bad", `${node.name} has a memory alarm. Publishers are blocked.`)),
  when(node.disk_free_alarm, notice("bad", `${node.name} has a disk alarm. Publishers are blocked.`)),
  partitionWarning(node),
];

/** @param {Api.Node} node */
function memoryUse({ mem_used: used, mem_limit: limit, mem_alarm: alarm }) {
  if (used === undefined || limit === undefined) return UNKNOWN;
  const tone = used > limit * MEMORY_WARNING_RATIO ? "warn" : "";
  return [`${bytes(used)} of ${bytes(limit)}`, bar("Memory", used, limit, alarm ? "bad" : tone)];
}

/** @type {Column<Api.Node>[]} */
export const NODE_COLUMNS = [
  { title: "Name", key: "name", cell: ({ name }) => link(name, "nodes", name) },
  {
    title: "State",
    cell: (node) => [nodeState(node), when(node.mem_alarm || node.disk_free_alarm, badge("alarm", "bad"))],
  },
  { title: "Memory", key: "mem_used", cell: memoryUse },
  numberColumn("Free disk", "disk_free", bytes),
  numberColumn("Open files", "fd_used"),
  numberColumn("Tasks", "proc_used"),
  numberColumn("Cores", "processors"),
  {
    title: "Plugins",
    numeric: true,
    cell: ({ enabled_plugins: names }) => (names ? badge(count(names.length), "", names.join(", ")) : UNKNOWN),
  },
  numberColumn("Uptime", "uptime", duration),
];

/** @param {Api.Node | Api.ClusterNode} node */
export function maintenanceButton({ name, running, being_drained }) {
  if (!running || !hasRole("administrator")) return null;
  const resource = path`nodes/${name}/maintenance`;
  return being_drained
    ? confirmButton("Revive", name, "The node accepts clients and may lead queues again.", () => remove(resource))
    : confirmButton("Drain", name, "The node closes its client connections and hands its leaders to other nodes.", () =>
        post(resource),
      );
}

/** @param {Api.Node} node */
export function resetButton({ name, running }) {
  if (!running || !hasRole("administrator")) return null;
  const effect = "The node forgets its share of the charts' history. Counters keep their values.";
  return confirmButton("Reset statistics", name, effect, () => remove(path`reset/${name}`));
}

/** @param {Api.Node} node */
function memoryCard(node) {
  /** @type {[string, number][]} */
  const categories = Object.entries(node.memory ?? {}).map(([name, size]) => [
    MEMORY_LABELS[name] ?? words(name),
    Number(size),
  ]);
  const used = categories.filter(([, size]) => size > 0).sort(([, a], [, b]) => b - a);
  return card("Memory", bars(used, bytes));
}

/** @param {Api.Node} node */
function budgetCard(node) {
  /** @type {[string, number, number][]} */
  const parts = Object.entries(node.memory?.budget ?? {}).map(([name, { used, limit }]) => [words(name), used, limit]);
  return when(parts.length, card("Memory budget", bars(parts, bytes)));
}

/** @type {Column<Api.QueueDiskUsage>[]} */
const DISK_COLUMNS = [
  { title: "Queue", key: "name", cell: ({ vhost, name }) => queueLink(vhost, name) },
  VHOST,
  wide(textColumn("Type", "type")),
  numberColumn("Size", "bytes", bytes),
];

/** @param {string} name */
async function diskCards(name) {
  /** @type {Api.DiskUsage} */
  const usage = await get(path`nodes/${name}/disk`);
  /** @type {[string, number][]} */
  const shares = usage.vhosts.slice(0, LARGEST).map((vhost) => [vhost.name, vhost.bytes]);
  const rest = usage.bytes - shares.reduce((sum, [, size]) => sum + size, 0);
  if (rest > 0) shares.push(["All others", rest]);
  return sideBySide(
    card("Disk by virtual host", [bars(shares, bytes), note(`Queues take ${bytes(usage.bytes)} on this node.`)]),
    card("Disk by queue", [
      table("queues on disk", usage.queues.slice(0, LARGEST), DISK_COLUMNS),
      note(when(usage.queues.length > LARGEST, `These are the ${LARGEST} largest.`)),
    ]),
  );
}

/** @param {Api.Node} node */
const processCard = (node) =>
  card(
    "Process",
    facts({
      Version: node.product_version,
      "Process ID": node.os_pid,
      Cores: node.processors,
      Tasks: node.proc_used,
      "Data directory": node.db_dir,
      Configuration: node.config_files?.join(", "),
      Logs: node.log_files?.join(", "),
      Plugins: node.enabled_plugins?.join(", "),
    }),
  );

/** @type {Page} */
export const nodePage = async (name) => {
  const charts = new Charts("cluster");
  const query = { ...charts.query, memory: true };
  /** @type {[Api.Node, Api.Cluster]} */
  const [node, cluster] = await Promise.all([get(path`nodes/${name}`, query), get("cluster")]);
  const groups = cluster.nodes.find((member) => member.name === name);
  const disk = node.running ? await part("Disk usage", diskCards(name)) : null;
  return [
    heading(name, ["Node ", nodeState(node)], resetButton(node), maintenanceButton(node)),
    nodeWarnings(node),
    when(node.running, [
      stats({
        Memory: [bytes(node.mem_used), note(`alarm above ${bytes(node.mem_limit)}`)],
        "Free disk": [bytes(node.disk_free), note(`alarm below ${bytes(node.disk_free_limit)}`)],
        "Open files": [count(node.fd_used), note(`of ${count(node.fd_total)}`)],
        Leaders: [count(groups?.leaders), note(`of ${count(groups?.replicas)} replicas`)],
        Uptime: duration(node.uptime),
      }),
      sideBySide(charts.card("memory", node), charts.card("space", node)),
      disk,
      sideBySide(charts.card("disk", node), ioCard(node)),
      linksCard(node),
      sideBySide(memoryCard(node), budgetCard(node)),
      sideBySide(processCard(node), loginsCard(node)),
    ]),
  ];
};
