// Dialogs that publish, get and peek at messages.

import { get, path, post, saveFile } from "../api.js";
import { openForm } from "../components/dialog.js";
import { button, empty, note, notice, when } from "../components/display.js";
import { checkbox, inline, input, select, textarea } from "../components/fields.js";
import { MAX_SHOWN_BYTES, messageCard, payloadBytes } from "../components/message.js";
import { TableEditor } from "../components/table-editor.js";
import { count, errorText } from "../format.js";
import { html } from "../vendor.js";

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
  select("encoding", "Show as", Object.entries({ auto: "Formatted", raw: "Raw", base64: "Base64" }), "auto");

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

/** A form's values as the API takes them. @param {Record<string, string>} values */
const readOptions = (values) => ({
  ...values,
  encoding: values.encoding === "base64" ? "base64" : "auto",
  truncate: MAX_SHOWN_BYTES,
});

/** @type {(vhost: string, messages: Api.Message[], values: Record<string, string>) => View} */
const messageCards = (vhost, messages, { offset = "0", encoding }) =>
  messages.length
    ? messages.map((message, index) =>
        messageCard(vhost, message, `Message ${count(Number(offset) + index + 1)}`, encoding === "raw"),
      )
    : empty(Number(offset) ? "No further messages." : "No ready messages.");

/**
 * Turns the pages of a peek by changing its form.
 * @param {HTMLFormElement} form
 * @param {{offset: number, size: number, shown: number, total: number}} page Large messages make a page shorter than `size`.
 */
function pager(form, { offset, size, shown, total }) {
  /** @type {(label: string, to: number, enabled: boolean) => View} */
  const turn = (label, to, enabled) => {
    const go = () => {
      /** @type {HTMLInputElement} */ (form.elements.namedItem("offset")).value = String(Math.max(to, 0));
      form.requestSubmit();
    };
    return html`<button type="button" ?disabled=${!enabled} @click=${go}>${label}</button>`;
  };
  const end = offset + shown;
  return html`<div class="row spread pager">
    <span class="muted">${when(shown, `${count(offset + 1)}–${count(end)} of ${count(total)}`)}</span>
    <div class="row">
      ${turn("First", 0, offset > 0)} ${turn("Previous", offset - size, offset > 0)} ${turn("Next", end, end < total)}
      ${turn("Last", total - size > offset ? total - size : end, end < total)}
    </div>
  </div>`;
}

/** @param {Api.Named} queue */
export function peek({ vhost, name }) {
  const resource = path`queues/${vhost}/${name}`;
  openForm({
    title: `Peek at ${name}`,
    verb: "Peek",
    readOnly: true,
    fields: () => [
      inline(
        input("count", "Messages", { type: "number", value: 5, min: 1, required: true }),
        input("offset", "Skip", { type: "number", value: 0, min: 0, required: true }),
        encodingField(),
      ),
      note("Peeking changes nothing: order, delivery counts and redelivered flags stay as they are."),
    ],
    submit: async (values, form) => {
      /** @type {[Api.Message[], Api.Depth]} */
      const [messages, depth] = await Promise.all([
        get(`${resource}/peek`, readOptions(values)),
        get(resource, { columns: "messages,messages_unacknowledged" }),
      ]);
      const [offset, size, shown] = [Number(values.offset), Number(values.count), messages.length];
      const total = shown && Math.max(offset + shown, (depth.messages ?? 0) - (depth.messages_unacknowledged ?? 0));
      const hasPages = offset > 0 || total > shown;
      return [when(hasPages, pager(form, { offset, size, shown, total })), messageCards(vhost, messages, values)];
    },
  }).requestSubmit();
}

/** @param {string} ackmode */
const removes = (ackmode) => ackmode.endsWith("false");

/** @type {(vhost: string, message: Api.Message, number: number, raw: boolean) => View} */
const removedCard = (vhost, message, number, raw) => {
  const save = () => saveFile(new Blob([payloadBytes(message)]), `message-${number}`);
  return messageCard(vhost, message, `Removed message ${count(number)}`, raw, button("Save payload", save));
};

/** @param {Api.Named} queue */
export function getMessages({ vhost, name }) {
  /** The dialog has the only copy of a removed message, so it shows all of it until it is closed. Newest first. @type {View[]} */
  const removed = [];

  /** @param {Record<string, string>} values */
  const take = async (values) => {
    const isFinal = removes(values.ackmode);
    const options = { ...readOptions(values), ...(isFinal && { truncate: undefined }) };
    /** @type {Api.Message[]} */
    const messages = await post(path`queues/${vhost}/${name}/get`, options);
    if (!isFinal || !messages.length) return messageCards(vhost, messages, values);
    const raw = values.encoding === "raw";
    removed.unshift(...messages.map((message, at) => removedCard(vhost, message, removed.length + at + 1, raw)));
    return null;
  };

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
        removes(ackmode)
          ? "The messages leave the queue permanently. They stay on display until you close this dialog."
          : "The messages are marked as redelivered, and may reach their delivery limit. Peek avoids that.",
      ),
    ],
    submit: async (values) => [await take(values).catch((error) => notice("bad", errorText(error))), ...removed],
  });
}
