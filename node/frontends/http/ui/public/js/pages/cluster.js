// Nodes and their links, leaders, replica lag, and which nodes can be stopped without losing a quorum.

import { get, post } from "../api.js";
import { clusterMap } from "../components/cluster-map.js";
import { actionsColumn, numberColumn, stateColumn, textColumn, VHOST } from "../components/columns.js";
import { openForm } from "../components/dialog.js";
import {
  badge,
  bar,
  button,
  card,
  empty,
  heading,
  link,
  note,
  sideBySide,
  stateBadge,
  when,
} from "../components/display.js";
import { pagedTable, table } from "../components/table.js";
import { bytes, count, UNKNOWN } from "../format.js";
import { hasRole } from "../session.js";
import { html } from "../vendor.js";
import { groupLink, healthCard, someGroups } from "./health.js";
import { isActive, loadRelocation, movesCard } from "./moves.js";
import { maintenanceButton, nodeState } from "./node.js";
import { decommission, rebalanceReplicas } from "./relocation-forms.js";

/** The replicas that are furthest behind. The table of groups has all. */
const CATCH_UPS_SHOWN = 5;

/** @param {Api.CatchUp} replica */
function catchUpItem(replica) {
  const { name, node, applied, target, missing_bytes } = replica;
  return html`<li>
    <div>${groupLink(replica)} <span class="muted">on ${node}</span></div>
    ${bar(`${name} on ${node}`, applied, target)}
    ${note([`Log entry ${count(applied)} of ${count(target)}`, when(missing_bytes, `, ${bytes(missing_bytes)} to go`)])}
  </li>`;
}

/** @param {Api.Cluster} cluster */
function catchUpCard({ catching_up, catching_up_count: total }) {
  const list = html`<ul class="jobs">
    ${catching_up.slice(0, CATCH_UPS_SHOWN).map(catchUpItem)}
  </ul>`;
  const more = note(when(total > CATCH_UPS_SHOWN, `and ${count(total - CATCH_UPS_SHOWN)} more`));
  return card("Catching up", total ? [list, more] : empty("No replica is catching up."));
}

/** @param {Api.ClusterNode} node */
function stopAdvice(node) {
  if (!node.running) return UNKNOWN;
  const unreplicated = when(
    node.unreplicated_queues,
    note(`Unreplicated queues that go offline: ${count(node.unreplicated_queues)}`),
  );
  if (node.safe_to_stop) return [badge("safe to stop", "good"), unreplicated];
  return [
    badge("do not stop", "bad"),
    note(["Needed for the quorum of ", someGroups(node.critical, node.critical_count)]),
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

const rebalanceLeaders = () =>
  openForm({
    title: "Rebalance leaders",
    verb: "Rebalance",
    outcome: "started",
    fields: () => html`<p>Queue leaders are spread evenly over the nodes, in the background.</p>`,
    submit: () => post("rebalance/queues"),
  });

/** @type {Page} */
export const clusterPage = async () => {
  /** @type {Api.Cluster} */
  const cluster = await get("cluster");
  const relocation = await loadRelocation();
  const map = clusterMap(cluster, relocation.moves, isActive(relocation) ? relocation.nodes : []);
  const actions = [
    button("Rebalance leaders", rebalanceLeaders),
    button("Rebalance replicas", rebalanceReplicas),
    button("Decommission", () => decommission(cluster.nodes), "danger"),
  ];
  return [
    heading(
      "Cluster",
      "Stop one node at a time. Lag is the number of log entries behind the leader.",
      when(hasRole("administrator"), actions),
    ),
    movesCard(relocation),
    healthCard(cluster),
    sideBySide(card("Map", map), catchUpCard(cluster)),
    card("Nodes", table("nodes", cluster.nodes, NODE_COLUMNS)),
    await pagedTable("groups", "cluster/groups", [...GROUP_COLUMNS, ...cluster.nodes.map(replicaColumn)]),
  ];
};
