// The list of queues and streams.

import { path, put, scoped } from "../api.js";
import { numberColumn, optional, rateColumn, stateColumn, textColumn, VHOST } from "../components/columns.js";
import { openForm } from "../components/dialog.js";
import { badge, button, features, heading, queueLink, when } from "../components/display.js";
import { checkbox, inline, nameField, select, vhostField } from "../components/fields.js";
import { TableEditor } from "../components/table-editor.js";
import { pagedTable } from "../components/table.js";
import { bytes } from "../format.js";
import { QUEUE_TYPES, queueArguments } from "./queue-settings.js";

/** @param {Api.Queue} queue */
function placement({ node, leader, members = [], online = members }) {
  const offline = members.filter((member) => !online.includes(member));
  const followers = online.filter((member) => member !== (leader ?? node));
  return [
    leader ?? node,
    " ",
    when(followers.length, badge(`+${followers.length}`, "", followers.join(", "))),
    when(offline.length, badge(`${offline.length} down`, "bad", offline.join(", "))),
  ];
}

/** @type {Column<Api.Queue>[]} */
const COLUMNS = [
  { title: "Name", key: "name", cell: ({ vhost, name }) => queueLink(vhost, name) },
  VHOST,
  textColumn("Type", "type"),
  { title: "Features", needs: ["durable", "auto_delete", "exclusive", "arguments", "policy"], cell: features },
  { title: "Node", key: "node", needs: ["leader", "members", "online"], cell: placement },
  stateColumn(),
  optional(textColumn("Policy", "policy")),
  numberColumn("Consumers", "consumers"),
  numberColumn("Ready", "messages_ready"),
  numberColumn("Unacked", "messages_unacknowledged"),
  optional(numberColumn("Total", "messages")),
  optional(numberColumn("Size", "message_bytes", bytes)),
  rateColumn("In", "publish"),
  rateColumn("Out", "deliver_get"),
  optional(rateColumn("Ack", "ack")),
];

/** @param {string} initialType Empty for the virtual host's default. */
export function addQueue(initialType = "") {
  const editor = new TableEditor("Arguments");
  openForm({
    title: initialType === "stream" ? "Add stream" : "Add queue",
    verb: "Add",
    fields: ({ type = initialType }) => [
      nameField(),
      inline(vhostField(), select("type", "Type", [["", "Default of the virtual host"], ...QUEUE_TYPES], initialType)),
      when(type === "classic", inline(checkbox("durable", "Durable", true), checkbox("autoDelete", "Auto-delete"))),
      editor.view(queueArguments(type)),
    ],
    submit: ({ vhost, name, type, durable, autoDelete }) =>
      put(path`queues/${vhost}/${name}`, {
        durable: type !== "classic" || Boolean(durable),
        auto_delete: Boolean(autoDelete),
        arguments: { ...(type && { "x-queue-type": type }), ...editor.value() },
      }),
  });
}

/** @type {Page} */
export const queuesPage = async () => [
  heading("Queues", null, button("Add queue", addQueue, "primary")),
  await pagedTable("queues", scoped("queues"), COLUMNS),
];
