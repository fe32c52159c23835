// Message rates between two objects. Nodes count them only in the detailed rates mode.

import { numberColumn } from "../components/columns.js";
import { card, exchangeLink, link, queueLink, sideBySide, when } from "../components/display.js";
import { table } from "../components/table.js";
import { rate, UNKNOWN } from "../format.js";

/** @param {Api.Flow} flow */
function otherEnd({ exchange, queue, channel_details: channel }) {
  if (exchange) return exchangeLink(exchange.vhost, exchange.name);
  if (queue) return queueLink(queue.vhost, queue.name);
  return channel?.name ? link(channel.name, "channels", channel.name) : UNKNOWN;
}

/** @param {[title: string, flows: Api.Flow[] | undefined, counter: string][]} directions */
export function flowCards(...directions) {
  const cards = directions.map(([title, flows = [], counter]) => {
    const key = flows.some((flow) => flow.channel_details) ? "channel_details" : flows[0]?.queue ? "queue" : "exchange";
    const columns = [
      { title: "Name", key: `${key}.name`, cell: otherEnd },
      numberColumn("Messages", `stats.${counter}`),
      numberColumn("Rate", `stats.${counter}_details.rate`, rate),
    ];
    return when(flows.length, card(title, table(title.toLowerCase(), flows, columns)));
  });
  return when(cards.some(Boolean), sideBySide(cards));
}
