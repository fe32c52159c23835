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

/** @param {Pick<Api.Message, "payload" | "payload_encoding">} message */
export const payloadBytes = ({ payload, payload_encoding: encoding }) =>
  encoding === "base64"
    ? Uint8Array.from(atob(payload), (character) => character.charCodeAt(0))
    : new TextEncoder().encode(payload);

/** Cuts a payload for display. The limit is a multiple of four, so Base64 stays valid. @param {Api.Message} message */
export const shortened = (message) => ({ ...message, payload: message.payload.slice(0, MAX_SHOWN_BYTES) });

/** With `raw`, the payload and headers are shown as they are. @type {(vhost: string, message: Api.Message, title: string, raw: boolean, extra?: View) => View} */
export const messageCard = (vhost, message, title, raw, extra) => {
  const shown = payloadBytes(message).length;
  const isTruncated = shown < message.payload_bytes;
  const { headers = {}, ...properties } = message.properties;
  const deaths = !raw && isHistory(headers["x-death"]) ? headers["x-death"] : null;
  const otherHeaders = Object.entries(headers).filter(([name]) => !deaths || !DEATH_HEADER.test(name));
  const json = !raw && message.payload_encoding === "string" ? indentJson(message.payload) : null;
  return card(
    title,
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
      note(when(isTruncated, `These are the first ${count(shown)} of ${count(message.payload_bytes)} bytes.`)),
    ],
    when(message.redelivered, badge("redelivered", "warn")),
    when(json, badge("JSON")),
    when(message.payload_encoding === "base64", badge("Base64")),
    when(isTruncated, badge("truncated", "warn")),
    badge(bytes(message.payload_bytes)),
    extra,
  );
};
