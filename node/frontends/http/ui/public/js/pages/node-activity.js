// What a node does: disk I/O, traffic with its peers, and logins.

import { numberColumn, textColumn, valueAt } from "../components/columns.js";
import { card, link, when } from "../components/display.js";
import { table } from "../components/table.js";
import { byteRate, bytes, endpoint, milliseconds, rate } from "../format.js";

const IO_COLUMNS = [
  textColumn("Operation", "operation"),
  numberColumn("Total", "total"),
  numberColumn("Rate", "rate", rate),
  numberColumn("Size", "size", bytes),
  numberColumn("Average time", "time", milliseconds),
];

/** @type {Column<Api.ClusterLink>[]} */
const LINK_COLUMNS = [
  { title: "Node", key: "name", cell: ({ name }) => link(name, "nodes", name) },
  { title: "Address", key: "peer_addr", cell: (peer) => endpoint(peer.peer_addr, peer.peer_port) },
  numberColumn("Sent", "stats.send_bytes", bytes),
  numberColumn("Received", "stats.recv_bytes", bytes),
  numberColumn("Sending", "stats.send_bytes_details.rate", byteRate),
  numberColumn("Receiving", "stats.recv_bytes_details.rate", byteRate),
];

const LOGIN_COLUMNS = [
  textColumn("Protocol", "protocol"),
  numberColumn("Succeeded", "auth_attempts_succeeded"),
  numberColumn("Failed", "auth_attempts_failed"),
];

/** @param {Api.Node} node */
export function ioCard(node) {
  const rows = ["read", "write", "sync"].map((operation) => ({
    operation,
    total: valueAt(node, `io_${operation}_count`),
    rate: valueAt(node, `io_${operation}_count_details.rate`),
    size: valueAt(node, `io_${operation}_bytes`),
    time: valueAt(node, `io_${operation}_avg_time`),
  }));
  return card("Disk operations", table("disk operations", rows, IO_COLUMNS));
}

/** @param {Api.Node} node */
export const linksCard = ({ cluster_links: links = [] }) =>
  when(links.length, card("Cluster links", table("cluster links", links, LINK_COLUMNS)));

/** @param {Api.Node} node */
export const loginsCard = (node) => card("Logins", table("logins", node.auth_attempts ?? [], LOGIN_COLUMNS));
