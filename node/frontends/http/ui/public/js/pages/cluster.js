// Leaders, replica lag, and which nodes can be stopped without losing a quorum.

import { get, post } from "../api.js";
import { actionsColumn, numberColumn, stateColumn, textColumn, VHOST } from "../components/columns.js";
import { confirmButton } from "../components/dialog.js";
import { badge, card, heading, link, note, notice, queueLink, stateBadge, when } from "../components/display.js";
import { pagedTable, table } from "../components/table.js";
import { count, UNKNOWN } from "../format.js";
import { hasRole } from "../session.js";
import { maintenanceButton, nodeState } from "./node.js";

const CRITICAL_NAMES_SHOWN = 3;

/** @param {Api.GroupName} group */
const groupLink = ({ vhost, name }) => (vhost ? queueLink(vhost, name) : "metadata store");

/** @param {Api.ClusterNode} node */
function stopAdvice(node) {
  if (!node.running) return UNKNOWN;
  const unreplicated = when(
    node.unreplicated_queues,
    note(`Unreplicated queues that go offline: ${count(node.unreplicated_queues)}`),
  );
  if (node.safe_to_stop) return [badge("safe to stop", "good"), unreplicated];
  const names = node.critical
    .slice(0, CRITICAL_NAMES_SHOWN)
    .map((group, index) => [when(index, ", "), groupLink(group)]);
  const more = node.critical_count - names.length;
  return [
    badge("do not stop", "bad"),
    note(["Needed for the quorum of ", names, when(more, ` and ${count(more)} more`)]),
    unreplicated,
  ];
}

/** @type {Column<Api.ClusterNode>[]} */
const NODE_COLUMNS = [
  { title: "Name", key: "name", cell: ({ name }) => link(name, "nodes", name) },
  { title: "State", cell: nodeState },
  { title: "Stopping it", cell: stopAdvice },
  numberColumn("Leaders", "leaders"),
  numberColumn("Replicas", "replicas"),
  numberColumn("Largest lag", "max_lag"),
  actionsColumn(maintenanceButton),
];

/** @type {(node: Api.ClusterNode) => Column<Api.Group>} */
const replicaColumn = ({ name }) => ({
  title: name,
  needs: ["members"],
  cell: ({ members }) => {
    const member = members.find(({ node }) => node === name);
    if (!member) return UNKNOWN;
    const learner = member.state === "follower" && !member.voter;
    return [
      learner ? badge("non-voter", "warn") : stateBadge(member.state),
      when(member.lag, `${count(member.lag)} behind`),
    ];
  },
});

/** @type {Column<Api.Group>[]} */
const GROUP_COLUMNS = [
  { title: "Raft group", key: "name", cell: groupLink },
  VHOST,
  textColumn("Kind", "kind"),
  stateColumn("health"),
];

/** @type {Page} */
export const clusterPage = async () => {
  /** @type {Api.Cluster} */
  const cluster = await get("cluster");
  const rebalance = confirmButton(
    "Rebalance",
    "leaders",
    "Queue leaders are spread evenly over the nodes, in the background.",
    () => post("rebalance/queues"),
  );
  return [
    heading(
      "Cluster",
      "Stop one node at a time. Lag is the number of log entries behind the leader.",
      when(hasRole("administrator"), rebalance),
    ),
    when(!cluster.metadata_leader, notice("bad", "The metadata store has no leader.")),
    card("Nodes", table("nodes", cluster.nodes, NODE_COLUMNS)),
    await pagedTable("groups", "cluster/groups", [...GROUP_COLUMNS, ...cluster.nodes.map(replicaColumn)]),
  ];
};
