// The list of queues and streams.

import { path, put, scoped } from "../api.js";
import { numberColumn, optional, rateColumn, stateColumn, textColumn, VHOST, wide } from "../components/columns.js";
import { openForm } from "../components/dialog.js";
import { badge, button, features, heading, queueLink, stateBadge, when } from "../components/display.js";
import { checkbox, inline, nameField, select, vhostField } from "../components/fields.js";
import { TableEditor } from "../components/table-editor.js";
import { pagedTable } from "../components/table.js";
import { bytes, count } from "../format.js";
import { html } from "../vendor.js";
import { QUEUE_TYPES, queueArguments } from "./queue-settings.js";
import { mirrorBadge } from "./replicas.js";
import { settingHelp } from "./setting-help.js";

/** @param {Api.Queue} queue */
function placement({ node, leader, members = [], online = members }) {
  const offline = members.filter((member) => !online.includes(member));
  const followers = online.filter((member) => member !== (leader ?? node));
  return [
    leader ?? node,
    " ",
    offline.length
      ? badge(`${members.length - offline.length} of ${members.length} up`, "bad", `Down: ${offline.join(", ")}`)
      : when(followers.length, badge(`${members.length} replicas`, "", followers.join(", "))),
  ];
}

const MIRRORING = ["mirrored", "conversion", "conversion_progress"];
const FEATURES = ["durable", "auto_delete", "exclusive", "protected_from_deletion"];
const SETTINGS = ["type", "arguments", "policy", "effective_policy_definition"];

/** Waiting results are in no other count, so a queue that holds only those would look empty. */
const resultsBadge = (results = 0) =>
  when(results, badge(`${count(results)} ${results === 1 ? "result" : "results"} waiting`));

/** A phone has no room for the columns of the virtual host and the state. @param {Api.Queue} queue */
const nameCell = ({ vhost, name, paused, state, results_waiting }) =>
  html`${queueLink(vhost, name)} ${when(paused, badge("paused", "warn"))} ${resultsBadge(results_waiting)}
    <small class="phone">${when(vhost !== "/", vhost)} ${when(state !== "running", stateBadge(state))}</small>`;

/** @type {Column<Api.Queue>[]} */
const COLUMNS = [
  { title: "Name", key: "name", needs: ["paused", "state", "results_waiting"], cell: nameCell },
  wide(VHOST),
  wide({ title: "Type", key: "type", needs: MIRRORING, cell: (queue) => [queue.type, " ", mirrorBadge(queue)] }),
  wide({ title: "Features", needs: [...FEATURES, ...SETTINGS], cell: features }),
  wide({ title: "Node", key: "node", needs: ["leader", "members", "online"], cell: placement }),
  wide(stateColumn()),
  optional(textColumn("Policy", "policy")),
  wide(numberColumn("Consumers", "consumers")),
  numberColumn("Ready", "messages_ready"),
  numberColumn("Unacked", "messages_unacknowledged"),
  optional(numberColumn("Total", "messages")),
  optional(numberColumn("Waiting results", "results_waiting")),
  wide(numberColumn("Size", "message_bytes", bytes)),
  optional(numberColumn("Dropped", "messages_dropped")),
  wide(rateColumn("In", "publish")),
  wide(rateColumn("Out", "deliver_get")),
  wide(rateColumn("Ack", "ack")),
];

/** @param {string} initialType Empty for the virtual host's default. */
export function addQueue(initialType = "") {
  const editor = new TableEditor("Arguments", {}, settingHelp);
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
