// Dialogs that publish, get and peek at messages.

import { get, path, post } from "../api.js";
import { openForm } from "../components/dialog.js";
import { badge, card, empty, facts, note, notice, pairs, when } from "../components/display.js";
import { checkbox, inline, input, select, textarea } from "../components/fields.js";
import { TableEditor } from "../components/table-editor.js";
import { bytes } from "../format.js";
import { html } from "../vendor.js";

const MAX_SHOWN_BYTES = 50_000;
const PROPERTIES = {
  content_type: "string",
  content_encoding: "string",
  priority: "number",
  correlation_id: "string",
  reply_to: "string",
  expiration: "string",
  message_id: "string",
  timestamp: "number",
  type: "string",
  user_id: "string",
  app_id: "string",
};
const ACK_MODES = Object.entries({
  ack_requeue_true: "Requeue",
  ack_requeue_false: "Acknowledge and remove",
  reject_requeue_true: "Reject and requeue",
  reject_requeue_false: "Reject and dead-letter or drop",
});

const encodingField = () =>
  select("encoding", "Show as", Object.entries({ auto: "Text if possible", base64: "Base64" }), "auto");

/** @type {(vhost: string, exchange: string, queue?: string) => void} */
export const publish = (vhost, exchange, queue) => {
  const [headers, properties] = [new TableEditor("Headers"), new TableEditor("Properties")];
  openForm({
    title: `Publish to ${queue ?? exchange}`,
    verb: "Publish",
    fields: () => [
      when(!queue, input("key", "Routing key")),
      textarea("payload", "Payload"),
      inline(checkbox("persistent", "Persistent", true), checkbox("base64", "Decode from Base64")),
      headers.view(),
      properties.view(PROPERTIES),
    ],
    submit: async ({ key, payload, persistent, base64 }) => {
      const unknown = Object.keys(properties.value()).find((name) => !Object.hasOwn(PROPERTIES, name));
      if (unknown) throw new Error(`"${unknown}" is not a message property. Add it as a header.`);
      /** @type {{routed: boolean}} */
      const { routed } = await post(path`exchanges/${vhost}/${exchange}/publish`, {
        routing_key: queue ?? key,
        payload,
        payload_encoding: base64 ? "base64" : "string",
        properties: { ...properties.value(), delivery_mode: persistent ? 2 : 1, headers: headers.value() },
      });
      return routed
        ? notice("good", "Published and confirmed.")
        : notice("warn", "No queue is bound for this message. It was dropped.");
    },
  });
};

/** @type {(message: Api.Message, position: number) => View} */
const messageCard = (message, position) => {
  const { headers, ...properties } = message.properties;
  return card(
    `Message ${position}`,
    [
      facts({
        Exchange: message.exchange || "(default)",
        "Routing key": message.routing_key,
        Properties: pairs(properties),
        Headers: pairs(headers),
      }),
      html`<pre>${message.payload}</pre>`,
    ],
    when(message.redelivered, badge("redelivered", "warn")),
    when(message.payload_encoding === "base64", badge("Base64")),
    when(message.payload_bytes > MAX_SHOWN_BYTES, badge("truncated", "warn")),
    badge(bytes(message.payload_bytes)),
  );
};

/** @param {Api.Message[]} messages */
const messageCards = (messages, offset = 0) =>
  messages.length
    ? messages.map((message, index) => messageCard(message, offset + index + 1))
    : empty("No ready messages.");

/** @param {Api.Named} queue */
export function peek({ vhost, name }) {
  openForm({
    title: `Peek at ${name}`,
    verb: "Peek",
    fields: () => [
      inline(
        input("count", "Messages", { type: "number", value: 5, min: 1, required: true }),
        input("offset", "Skip", { type: "number", value: 0, min: 0, required: true }),
        encodingField(),
      ),
      note("Peeking changes nothing: order, delivery counts and redelivered flags stay as they are."),
    ],
    submit: async (values) =>
      messageCards(
        await get(path`queues/${vhost}/${name}/peek`, { ...values, truncate: MAX_SHOWN_BYTES }),
        Number(values.offset),
      ),
  }).requestSubmit();
}

/** @param {Api.Named} queue */
export function getMessages({ vhost, name }) {
  openForm({
    title: `Get messages from ${name}`,
    verb: "Get",
    fields: ({ ackmode = "" }) => [
      inline(
        input("count", "Messages", { type: "number", value: 1, min: 1, required: true }),
        select("ackmode", "Then", ACK_MODES, "ack_requeue_true"),
        encodingField(),
      ),
      notice(
        "warn",
        ackmode.endsWith("false")
          ? "The messages leave the queue for good."
          : "The messages are marked as redelivered, and may reach their delivery limit. Peek avoids that.",
      ),
    ],
    submit: async (values) =>
      messageCards(await post(path`queues/${vhost}/${name}/get`, { ...values, truncate: MAX_SHOWN_BYTES })),
  });
}
