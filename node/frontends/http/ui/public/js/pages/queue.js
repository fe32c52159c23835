// One queue or stream.

import { get, getCached, path } from "../api.js";
import { Charts } from "../components/charts.js";
import { CLIENT } from "../components/clients.js";
import { numberColumn, textColumn, wide } from "../components/columns.js";
import {
  badge,
  bars,
  card,
  facts,
  features,
  hasAtomicCommit,
  heading,
  link,
  note,
  pairs,
  part,
  sideBySide,
  stateBadge,
  stats,
  when,
} from "../components/display.js";
import { DEATH_REASONS } from "../components/message.js";
import { table } from "../components/table.js";
import { age, bytes, count, dateTime, percent, words } from "../format.js";
import { findingNotice } from "./attention.js";
import { bindingsCard } from "./bindings.js";
import { consumersCard } from "./channels.js";
import { flowCards } from "./flows.js";
import { jobsCard } from "./jobs.js";
import { isWorkQueue, queueActions } from "./queue-actions.js";
import { formerArguments } from "./queue-arguments.js";
import { mirrorBadge, replicasCard } from "./replicas.js";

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
      "Previous arguments": formerArguments(queue),
      Policy: queue.policy,
      "Operator policy": queue.operator_policy,
      "Effective policy": pairs(queue.effective_policy_definition),
      "Delivery limit": queue.delivery_limit,
      "Message groups": when(queue.message_groups, count(queue.message_groups)),
      "Deduplication keys": when(queue.deduplication_keys, count(queue.deduplication_keys)),
      "Duplicates dropped": when(queue.messages_deduplicated, count(queue.messages_deduplicated)),
      "Keys evicted early": when(queue.deduplication_evictions, count(queue.deduplication_evictions)),
      Paused: when(queue.paused, `by ${queue.paused_by} on ${dateTime(queue.paused_at)}`),
      Size: bytes(queue.message_bytes),
      "Size of waiting results": when(queue.results_waiting, bytes(queue.result_bytes_waiting)),
      Memory: when(queue.memory, bytes(queue.memory)),
      "Idle since": queue.idle_since && new Date(queue.idle_since).toLocaleString(),
    }),
  );

const DROP_REASONS = new Map([
  ...DEATH_REASONS,
  ["slow_subscriber", "The subscriber was too slow"],
  ["unavailable", "Published while the queue was unavailable"],
  ["full", "Published without confirms while the queue was full"],
  ["qos0_redelivery", "Possibly sent to the QoS 0 subscriber before"],
]);

/** @type {Column<Api.Drop>[]} */
const DROP_COLUMNS = [
  {
    title: "Reason",
    key: "reason",
    cell: ({ reason }) => DROP_REASONS.get(reason) ?? `Dead-lettering failed: ${words(reason)}`,
  },
  numberColumn("Messages", "messages"),
  { title: "Last", key: "last_at", cell: ({ last_at }) => dateTime(last_at) },
];

/** @param {Api.Queue} queue */
function dropsCard({ drops = [] }) {
  const scope = note("These reached no consumer and no other queue. A node forgets its share when it restarts.");
  return when(drops.length, card("Dropped messages", [table("drops", drops, DROP_COLUMNS), scope]));
}

/** @param {Api.Queue} queue */
async function publishersCard({ vhost, name, publishers: total = 0 }) {
  /** @type {{client?: Api.Client}[]} */
  const publishers = total ? await get(path`queues/${vhost}/${name}/publishers`) : [];
  const clients = publishers.filter(({ client }) => client);
  const others = total - clients.length;
  return card("Publishers", [
    when(clients.length || !total, table("publishers", clients, [CLIENT])),
    note(when(others > 0, `${count(others)} not listed, such as dead-lettering, shovels or other users' clients.`)),
  ]);
}

/** The most consumers that the API lists. */
const MAX_HOLDERS = 100;

/** @type {Column<Api.Holder>[]} */
const HOLDER_COLUMNS = [
  { title: "Consumer", key: "consumer_tag", cell: ({ consumer_tag: tag }) => tag ?? "Others, such as basic.get" },
  wide(CLIENT),
  numberColumn("Messages", "messages_unacknowledged"),
  numberColumn("Held for", "oldest_unacknowledged_age", age),
  textColumn("Oldest message", "oldest_message"),
];

/** @param {Api.Queue} queue */
async function holdersCard({ vhost, name }) {
  /** @type {Api.Holder[]} */
  const holders = await get(path`queues/${vhost}/${name}/unacknowledged`);
  const isCut = holders.filter(({ consumer_tag: tag }) => tag !== null).length === MAX_HOLDERS;
  const scope = note(when(isCut, `The list names at most ${MAX_HOLDERS} consumers.`));
  return when(holders.length, card("Unacknowledged messages", [table("holders", holders, HOLDER_COLUMNS), scope]));
}

/** @type {Column<Api.MessageGroup>[]} */
const GROUP_COLUMNS = [textColumn("Group", "group"), numberColumn("Messages", "messages")];

/** @param {Api.Queue} queue */
async function groupsCard({ vhost, name }) {
  /** @type {Api.MessageGroup[]} */
  const groups = await get(path`queues/${vhost}/${name}/groups`);
  return when(groups.length, card("Largest groups", table("groups", groups, GROUP_COLUMNS)));
}

/** @type {Page} */
export const queuePage = async (vhost, name) => {
  const charts = new Charts("queue");
  const resource = path`queues/${vhost}/${name}`;
  /** @type {[Api.Queue, Api.Binding[], Api.Finding[] | null]} */
  const [queue, bindings, findings] = await Promise.all([
    get(resource, charts.query),
    getCached(`${resource}/bindings`),
    get(path`attention/${vhost}/${name}`).catch(() => null),
  ]);
  const [jobs, holders, groups, publishers, replicas] = await Promise.all([
    isWorkQueue(queue) ? part("Jobs", jobsCard(queue)) : null,
    queue.messages_unacknowledged && !queue.exclusive ? part("Unacknowledged messages", holdersCard(queue)) : null,
    queue.messages_blocked ? part("Largest groups", groupsCard(queue)) : null,
    part("Publishers", publishersCard(queue)),
    queue.members ? replicasCard(queue) : null,
  ]);
  const hasDeadLetters = findings?.some(({ problem }) => problem === "dead_letters");
  const state = queue.paused && queue.state === "running" ? badge("paused", "warn") : stateBadge(queue.state);
  return [
    heading(
      name,
      [queue.type === "stream" ? "Stream" : `${queue.type} queue`, ` in ${vhost} `, state, mirrorBadge(queue)],
      queueActions(queue, hasDeadLetters),
    ),
    findings?.map(findingNotice) ?? note("The queue could not be checked for problems."),
    jobs,
    stats({
      ...depths(queue),
      "Waiting results": when(hasAtomicCommit(queue) || queue.results_waiting, count(queue.results_waiting)),
      "Oldest message": [when(queue.oldest_message_age_is_lower_bound, "≥ "), age(queue.oldest_message_age)],
      Dropped: when(queue.type !== "stream", count(queue.messages_dropped)),
      Publishers: count(queue.publishers),
      Consumers: count(queue.consumers),
      "Consumer capacity": when(queue.type !== "stream", percent(queue.consumer_capacity)),
    }),
    sideBySide(
      charts.card(queue.type === "stream" ? "stored" : "depth", queue),
      charts.card("rates", queue.message_stats),
    ),
    consumersCard(queue.consumer_details),
    holders,
    groups,
    sideBySide(publishers, dropsCard(queue)),
    sideBySide(detailsCard(queue), lanesCard(queue)),
    flowCards(["From exchanges", queue.incoming, "publish"], ["To channels", queue.deliveries, "deliver_get"]),
    bindingsCard("Bindings", bindings, { vhost, destination: name, destination_type: "queue" }),
    replicas,
  ];
};
