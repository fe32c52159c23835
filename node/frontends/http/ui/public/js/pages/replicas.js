// The members of a quorum queue, mirrored queue or stream.

import { get, path, post, remove } from "../api.js";
import { actionsColumn, numberColumn, stateColumn, textColumn } from "../components/columns.js";
import { confirmButton, openForm } from "../components/dialog.js";
import { badge, button, card, when } from "../components/display.js";
import { input } from "../components/fields.js";
import { table } from "../components/table.js";
import { hasRole } from "../session.js";

/** Whether a classic queue is mirrored, or how far its conversion is. @param {Api.Queue} queue */
export function mirrorBadge({ mirrored, conversion, conversion_progress: progress }) {
  if (!conversion) return when(mirrored, badge("mirrored", "good"));
  return badge(`converting to ${conversion}${typeof progress === "number" ? `: ${progress}%` : ""}`, "warn");
}

/** @param {string} resource */
function addReplica(resource) {
  openForm({
    title: "Add replica",
    verb: "Add",
    fields: () => input("node", "Node", { required: true, hint: "A cluster member, as NAME@HOST." }),
    submit: async ({ node }) => {
      /** @type {Api.Member[]} */
      const members = await get(`${resource}/status`);
      if (members.some((member) => member["Node Name"] === node)) throw new Error("This node has a replica already.");
      await post(`${resource}/replicas/add`, { node });
    },
  });
}

/** @type {(resource: string) => Column<Api.Member>} */
const memberActions = (resource) =>
  actionsColumn(({ "Node Name": node, "Raft State": state }) => [
    when(
      state === "follower",
      confirmButton("Make leader", `on ${node}`, "The leader hands over. Clients stay connected.", () =>
        post(`${resource}/leader`, { node }),
      ),
    ),
    confirmButton(
      "Remove",
      `the replica on ${node}`,
      "Its data is deleted, and the queue may survive fewer failures.",
      () => remove(`${resource}/replicas/delete`, { node }),
      "danger",
    ),
  ]);

/** @param {Api.Queue} queue */
export async function replicasCard({ vhost, name }) {
  const resource = path`queues/quorum/${vhost}/${name}`;
  /** @type {Api.Member[]} */
  const members = await get(`${resource}/status`);
  const columns = [
    textColumn("Node", "Node Name"),
    stateColumn("Raft State"),
    textColumn("Membership", "Membership"),
    numberColumn("Term", "Term"),
    numberColumn("Last index", "Last Log Index"),
    numberColumn("Committed", "Commit Index"),
    numberColumn("Applied", "Last Applied"),
    ...(hasRole("administrator") ? [memberActions(resource)] : []),
  ];
  return card(
    "Replicas",
    table("replicas", members, columns),
    when(
      hasRole("administrator"),
      button("Add replica", () => addReplica(resource)),
    ),
  );
}
