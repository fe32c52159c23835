// The list of queues and streams.

import { create, path, scoped } from "../api.js";
import { numberColumn, optional, rateColumn, textColumn, VHOST, wide } from "../components/columns.js";
import { openForm } from "../components/dialog.js";
import { badge, button, features, heading, part, queueLink, stateBadge, when } from "../components/display.js";
import { checkbox, inline, nameField, select, vhostField } from "../components/fields.js";
import { TableEditor } from "../components/table-editor.js";
import { pagedTable } from "../components/table.js";
import { bytes, count } from "../format.js";
import { html } from "../vendor.js";
import { QueueFindings } from "./attention.js";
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

/** Delayed messages are neither ready nor unacknowledged. */
const delayedBadge = (delayed = 0) => when(delayed, badge(`${count(delayed)} delayed`));

/** What is wrong with a queue, or null. @type {(queue: Api.Queue, findings: QueueFindings) => View} */
const trouble = (queue, findings) => {
  if (queue.state !== "running") return stateBadge(queue.state);
  const badges = findings.badges(queue);
  if (badges.length) return badges;
  return queue.paused ? badge("paused", "warn") : null;
};

/** A phone has no room for the columns of the virtual host and the state. @type {(queue: Api.Queue, findings: QueueFindings) => View} */
const nameCell = (queue, findings) =>
  html`${queueLink(queue.vhost, queue.name)} ${delayedBadge(queue.messages_delayed)} ${resultsBadge(queue.results_waiting)}
    <small class="phone">${when(queue.vhost !== "/", queue.vhost)} ${trouble(queue, findings)}</small>`;

/** @type {(findings: QueueFindings) => Column<Api.Queue>[]} */
const columns = (findings) => [
  {
    title: "Name",
    key: "name",
    needs: ["paused", "state", "messages_delayed", "results_waiting"],
    cell: (queue) => nameCell(queue, findings),
  },
  wide(VHOST),
  wide({ title: "Type", key: "type", needs: MIRRORING, cell: (queue) => [queue.type, " ", mirrorBadge(queue)] }),
  wide({ title: "Features", needs: [...FEATURES, ...SETTINGS], cell: features }),
  wide({ title: "Node", key: "node", needs: ["leader", "members", "online"], cell: placement }),
  wide({ title: "State", key: "state", cell: (queue) => trouble(queue, findings) ?? stateBadge(queue.state) }),
  optional(textColumn("Policy", "policy")),
  wide(numberColumn("Consumers", "consumers")),
  numberColumn("Ready", "messages_ready"),
  numberColumn("Unacked", "messages_unacknowledged"),
  optional(numberColumn("Delayed", "messages_delayed")),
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
      create(path`queues/${vhost}/${name}`, {
        durable: type !== "classic" || Boolean(durable),
        auto_delete: Boolean(autoDelete),
        arguments: { ...(type && { "x-queue-type": type }), ...editor.value() },
      }),
  });
}

/** @type {Page} */
export const queuesPage = async () => {
  const findings = new QueueFindings();
  const failure = part("What needs attention", findings.load());
  const list = await pagedTable("queues", scoped("queues"), columns(findings), {}, failure);
  return [heading("Queues", null, button("Add queue", addQueue, "primary")), await failure, list];
};
