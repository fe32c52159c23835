// AMQP 0-9-1 channels and their consumers.

import { get, path, scoped } from "../api.js";
import { Charts } from "../components/charts.js";
import {
  NODE,
  numberColumn,
  optional,
  pairsColumn,
  rateColumn,
  stateColumn,
  textColumn,
  VHOST,
} from "../components/columns.js";
import {
  badge,
  card,
  facts,
  heading,
  link,
  queueLink,
  sideBySide,
  stateBadge,
  stats,
  when,
} from "../components/display.js";
import { pagedTable, table } from "../components/table.js";
import { count, duration, plain, UNKNOWN } from "../format.js";
import { flowCards } from "./flows.js";

/** @param {string | undefined} name */
const channelLink = (name) => (name ? link(name, "channels", name) : UNKNOWN);

/** @type {Column<Api.Channel>[]} */
export const CHANNEL_COLUMNS = [
  { title: "Name", key: "name", cell: ({ name }) => channelLink(name) },
  VHOST,
  optional(NODE),
  textColumn("User", "user"),
  {
    title: "Mode",
    needs: ["confirm", "transactional"],
    cell: (channel) => [
      when(channel.confirm, badge("C", "", "Publisher confirms")),
      when(channel.transactional, badge("T", "", "Transactional")),
    ],
  },
  stateColumn(),
  numberColumn("Consumers", "consumer_count"),
  numberColumn("Prefetch", "prefetch_count"),
  numberColumn("Unacked", "messages_unacknowledged"),
  optional(numberColumn("Unconfirmed", "messages_unconfirmed")),
  rateColumn("Publish", "publish"),
  rateColumn("Deliver", "deliver_get"),
  optional(rateColumn("Ack", "ack")),
];

/** @type {Column<Api.Consumer>[]} */
const CONSUMER_COLUMNS = [
  textColumn("Tag", "consumer_tag"),
  { title: "Queue", key: "queue.name", cell: ({ queue }) => queueLink(queue.vhost, queue.name) },
  { title: "Channel", key: "channel_details.name", cell: (consumer) => channelLink(consumer.channel_details?.name) },
  stateColumn("activity_status"),
  textColumn("Acks", "ack_required"),
  pairsColumn("Arguments", "arguments"),
  numberColumn("Prefetch", "prefetch_count"),
  numberColumn("Timeout", "consumer_timeout", duration),
];

/** @param {Api.Consumer[]} consumers */
export const consumersCard = (consumers = []) => card("Consumers", table("consumers", consumers, CONSUMER_COLUMNS));

/** @type {Page} */
export const channelsPage = async () => [
  heading("Channels"),
  await pagedTable("channels", scoped("channels"), CHANNEL_COLUMNS),
];

/** @type {Page} */
export const channelPage = async (name) => {
  const charts = new Charts("channel");
  /** @type {Api.Channel} */
  const channel = await get(path`channels/${name}`, charts.query);
  const connection = channel.connection_details.name;
  const details = facts({
    Connection: link(connection, "connections", connection),
    Node: channel.node,
    User: channel.user,
    "Publisher confirms": plain(channel.confirm),
    Transactional: plain(channel.transactional),
  });
  return [
    heading(name, [`Channel in ${channel.vhost} `, stateBadge(channel.state)]),
    stats({
      Prefetch: channel.prefetch_count || "unlimited",
      Unacked: count(channel.messages_unacknowledged),
      Unconfirmed: count(channel.messages_unconfirmed),
      Uncommitted: count(channel.messages_uncommitted),
    }),
    sideBySide(charts.card("rates", channel.message_stats), card("Details", details)),
    flowCards(["To exchanges", channel.publishes, "publish"], ["From queues", channel.deliveries, "deliver_get"]),
    consumersCard(channel.consumer_details),
  ];
};
