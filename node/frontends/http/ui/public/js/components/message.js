// One message: its properties, where it died, and its payload.

import { bytes, count, dateTime, textOrJson } from "../format.js";
import { indentJson } from "../json.js";
import { html } from "../vendor.js";
import { badge, card, facts, note, pairs, queueLink, when } from "./display.js";

export const MAX_SHOWN_BYTES = 50_000;

/** Why a message leaves its queue unconsumed. */
export const DEATH_REASONS = new Map([
  ["rejected", "Rejected"],
  ["expired", "Expired"],
  ["maxlen", "Over the length limit"],
  ["delivery_limit", "Over the delivery limit"],
]);

/** Headers that the history replaces. */
const DEATH_HEADER = /^x-(death|(first|last)-death-(queue|reason|exchange))$/;

/** Publishers can put anything into the header. @param {unknown} value @returns {value is Api.Death[]} */
const isHistory = (value) =>
  Array.isArray(value) &&
  value.length > 0 &&
  value.every((death) => typeof death?.queue === "string" && typeof death.reason === "string");

/** @param {unknown} seconds */
const date = (seconds) => (typeof seconds === "number" ? dateTime(seconds * 1000) : null);

/** @type {(vhost: string, death: Api.Death) => View} */
const deathItem = (vhost, death) => {
  const repeated = typeof death.count === "number" && death.count > 1;
  const exchange = death.exchange ? textOrJson(death.exchange) : "the default exchange";
  const keys = [death["routing-keys"] ?? []].flat().map(textOrJson).join(", ");
  const ttl = death["original-expiration"];
  return html`<li>
    ${DEATH_REASONS.get(death.reason) ?? death.reason} in ${queueLink(vhost, death.queue)}
    ${when(repeated, `${count(death.count)} times, first`)} ${when(date(death.time), ["on ", date(death.time)])}
    ${note([`It had been published to ${exchange}`, when(keys, ` with the key ${keys}`), when(ttl, `, TTL ${textOrJson(ttl)} ms`)])}
  </li>`;
};

/** With `raw`, the payload and headers are shown as they are. @type {(vhost: string, message: Api.Message, position: number, raw: boolean) => View} */
export const messageCard = (vhost, message, position, raw) => {
  const { headers = {}, ...properties } = message.properties;
  const deaths = !raw && isHistory(headers["x-death"]) ? headers["x-death"] : null;
  const otherHeaders = Object.entries(headers).filter(([name]) => !deaths || !DEATH_HEADER.test(name));
  const json = !raw && message.payload_encoding === "string" ? indentJson(message.payload) : null;
  return card(
    `Message ${count(position)}`,
    [
      deaths &&
        html`<ol class="history" aria-label="History">
          ${deaths.map((death) => deathItem(vhost, death)).reverse()}
        </ol>`,
      note(when(deaths && message.deaths_from_publisher, "Its publisher wrote this history, so Redrive ignores it.")),
      facts({
        Exchange: message.exchange || "(default)",
        "Routing key": message.routing_key,
        Timestamp: date(properties.timestamp),
        Properties: pairs(properties),
        Headers: pairs(Object.fromEntries(otherHeaders)),
      }),
      html`<pre>${json ?? message.payload}</pre>`,
    ],
    when(message.redelivered, badge("redelivered", "warn")),
    when(json, badge("JSON")),
    when(message.payload_encoding === "base64", badge("Base64")),
    when(message.payload_bytes > MAX_SHOWN_BYTES, badge("truncated", "warn")),
    badge(bytes(message.payload_bytes)),
  );
};
