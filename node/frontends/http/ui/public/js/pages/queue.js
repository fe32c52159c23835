// One queue or stream.

import { get, getCached, path, remove } from "../api.js";
import { Charts } from "../components/charts.js";
import { confirmButton, deleteButton } from "../components/dialog.js";
import {
  bars,
  button,
  card,
  facts,
  features,
  heading,
  link,
  notice,
  pairs,
  sideBySide,
  stateBadge,
  stats,
  when,
} from "../components/display.js";
import { bytes, count } from "../format.js";
import { hasRole } from "../session.js";
import { bindingsCard } from "./bindings.js";
import { consumersCard } from "./channels.js";
import { flowCards } from "./flows.js";
import { getMessages, peek, publish } from "./messages.js";
import { replicasCard } from "./replicas.js";
import { moveMessages } from "./shovels.js";

/** Consuming removes nothing from a stream. @param {Api.Queue} queue */
const depths = ({ type, messages, messages_ready: ready, messages_unacknowledged: unacked, segments }) =>
  type === "stream"
    ? { Messages: count(messages), Segments: count(segments) }
    : { Ready: count(ready), Unacked: count(unacked), Total: count(messages) };

/** @param {Api.Queue} queue */
function lanesCard(queue) {
  if (queue.messages_ready_high === undefined) return null;
  const lanes = { "High (5 and above)": queue.messages_ready_high, Normal: queue.messages_ready_normal ?? 0 };
  /** @type {[string, number][]} */
  const priorities = Object.entries(queue.messages_by_priority ?? {})
    .reverse()
    .map(([priority, ready]) => [`Priority ${priority}`, ready]);
  const others = {
    Returned: queue.messages_ready_returned ?? 0,
    Delayed: queue.messages_delayed ?? 0,
    ...(queue.message_groups ? { "Behind their group": queue.messages_blocked ?? 0 } : {}),
    "Being dead-lettered": queue.messages_dlx ?? 0,
  };
  const fair = queue.arguments["x-priority-mode"] === "fair";
  return card(
    "Priority lanes",
    bars([...(fair || !priorities.length ? Object.entries(lanes) : priorities), ...Object.entries(others)]),
  );
}

/** @param {Api.Queue} queue */
const detailsCard = (queue) =>
  card(
    "Details",
    facts({
      Features: features(queue),
      Node: queue.leader ?? queue.node,
      Members: queue.members?.join(", "),
      Owner: queue.owner_pid_details && link(queue.owner_pid_details.name, "connections", queue.owner_pid_details.name),
      Arguments: pairs(queue.arguments),
      Policy: queue.policy,
      "Operator policy": queue.operator_policy,
      "Effective policy": pairs(queue.effective_policy_definition),
      "Delivery limit": queue.delivery_limit,
      "Message groups": when(queue.message_groups, count(queue.message_groups)),
      "Deduplication keys": when(queue.deduplication_keys, count(queue.deduplication_keys)),
      "Duplicates dropped": when(queue.messages_deduplicated, count(queue.messages_deduplicated)),
      "Keys evicted early": when(queue.deduplication_evictions, count(queue.deduplication_evictions)),
      "Consumer capacity": when(queue.consumer_capacity, `${Math.round((queue.consumer_capacity ?? 0) * 100)} %`),
      "Idle since": queue.idle_since && new Date(queue.idle_since).toLocaleString(),
    }),
  );

/** @param {Api.Queue} queue */
function actions(queue) {
  const delayed = queue.messages_delayed ? `, and ${count(queue.messages_delayed)} delayed ones` : "";
  const { vhost, name } = queue;
  const resource = path`queues/${vhost}/${name}`;
  return [
    button("Publish", () => publish(vhost, "amq.default", name)),
    when(["classic", "quorum"].includes(queue.type), [
      button("Peek", () => peek(queue)),
      button("Get", () => getMessages(queue)),
      when(
        hasRole("policymaker"),
        button("Move", () => moveMessages(queue)),
      ),
      confirmButton(
        "Purge",
        name,
        `All ready messages are discarded (now ${count(queue.messages_ready)})${delayed}.`,
        () => remove(`${resource}/contents`),
        "danger",
      ),
    ]),
    deleteButton(name, `Its bindings and messages are deleted too (now ${count(queue.messages)}).`, resource, "queues"),
  ];
}

/** @type {Page} */
export const queuePage = async (vhost, name) => {
  const charts = new Charts("queue");
  const resource = path`queues/${vhost}/${name}`;
  /** @type {[Api.Queue, Api.Binding[]]} */
  const [queue, bindings] = await Promise.all([get(resource, charts.query), getCached(`${resource}/bindings`)]);
  return [
    heading(
      name,
      [queue.type === "stream" ? "Stream" : `${queue.type} queue`, ` in ${vhost} `, stateBadge(queue.state)],
      actions(queue),
    ),
    when(
      queue.state === "minority",
      notice("bad", "The queue is unavailable until a majority of its replicas is online."),
    ),
    stats({
      ...depths(queue),
      Consumers: count(queue.consumers),
      Size: bytes(queue.message_bytes),
      Memory: when(queue.memory, bytes(queue.memory)),
    }),
    sideBySide(charts.card(queue.type === "stream" ? "stored" : "depth", queue), charts.card("rates", queue.message_stats)),
    sideBySide(detailsCard(queue), lanesCard(queue)),
    flowCards(["From exchanges", queue.incoming, "publish"], ["To channels", queue.deliveries, "deliver_get"]),
    consumersCard(queue.consumer_details),
    bindingsCard("Bindings", bindings, { vhost, destination: name, destination_type: "queue" }),
    queue.members ? await replicasCard(queue) : null,
  ];
};
