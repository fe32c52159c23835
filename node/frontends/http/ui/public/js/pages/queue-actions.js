// What can be done to a queue and its messages.

import { download, path, put, remove, request } from "../api.js";
import { confirmButton, deleteButton, openForm } from "../components/dialog.js";
import { button, menu, note, notice, when } from "../components/display.js";
import { checkbox, input } from "../components/fields.js";
import { bytes, count } from "../format.js";
import { hasRole } from "../session.js";
import { navigate } from "../state.js";
import { startJob } from "./jobs.js";
import { getMessages, peek, publish } from "./messages.js";
import { changeArguments } from "./queue-arguments.js";

/** @param {Api.Named} queue */
const resourceOf = ({ vhost, name }) => path`queues/${vhost}/${name}`;

/** Whether consuming removes its messages, and it stores them until then. @param {Api.Queue} queue */
export const isWorkQueue = ({ type }) => ["classic", "quorum"].includes(type);

/** @param {Api.Queue} queue */
const exportButton = (queue) =>
  confirmButton(
    "Export",
    queue.name,
    `Downloads its messages as JSON Lines (now ${count(queue.messages)}, ${bytes(queue.message_bytes)} of payload). ` +
      'They stay where they are. For a large queue use "warren messages export", which shows its progress.',
    () => download(`${resourceOf(queue)}/export`, `${queue.name}.jsonl`),
  );

/** @param {Api.Queue} queue */
function importMessages(queue) {
  const hint = 'JSON Lines, as Export writes them. Above 20 MB, the default limit, use "warren messages import".';
  openForm({
    title: `Import messages into ${queue.name}`,
    verb: "Import",
    fields: () => [
      input("file", "File", { type: "file", required: true, hint }),
      checkbox("restartTtl", "Give each message its whole time to live again"),
      checkbox("overflow", "Let the queue drop or reject what exceeds its length limit"),
    ],
    submit: async ({ restartTtl, overflow }, form) => {
      const resource = `${resourceOf(queue)}/import?restart_ttl=${Boolean(restartTtl)}&allow_overflow=${Boolean(overflow)}`;
      const body = new FormData(form).get("file");
      /** @type {{messages: number, expired: number, warnings?: string[], notices?: string[]}} */
      const reply = await (await request(resource, { method: "POST", body })).json();
      const { messages, expired } = reply;
      const warnings = [...(reply.warnings ?? []), ...(reply.notices ?? [])];
      // A second click must not import the file again.
      form.reset();
      const lost = when(expired, ` Of these, ${count(expired)} had no time left to live, and expired on arrival.`);
      if (warnings.length) return notice("warn", `Messages sent: ${count(messages)}.`, lost, ` Warning: ${warnings.join("; ")}.`);
      return notice(expired ? "warn" : "good", `Messages imported: ${count(messages)}.`, lost);
    },
  });
}

/** @param {Api.Queue} queue */
function pauseButton(queue) {
  const resource = `${resourceOf(queue)}/pause`;
  if (queue.paused)
    return confirmButton("Resume", queue.name, "Consumers get messages again.", () => remove(resource), "primary");
  const effect = "Consumers get no further messages until it is resumed. Publishing, expiry and length limits continue.";
  return confirmButton("Pause", queue.name, effect, () => put(resource));
}

/** @param {Api.Queue} queue */
function destructiveButtons(queue) {
  if (queue.protected_from_deletion) return note("A policy protects it from purging and deletion.");
  const [{ name }, resource] = [queue, resourceOf(queue)];
  const delayed = queue.messages_delayed ? `, and ${count(queue.messages_delayed)} delayed ones` : "";
  const purged = `All ready messages are discarded (now ${count(queue.messages_ready)})${delayed}.`;
  return [
    when(isWorkQueue(queue), [
      button("Delete messages", () => startJob(queue, "delete"), "danger"),
      confirmButton("Purge", name, purged, () => remove(`${resource}/contents`), "danger"),
    ]),
    deleteButton(name, `Its bindings and messages are deleted too (now ${count(queue.messages)}).`, resource, "queues"),
  ];
}

/** @type {(queue: Api.Queue, hasDeadLetters?: boolean) => View} */
export const queueActions = (queue, hasDeadLetters) => {
  const stores = isWorkQueue(queue) || queue.type === "stream";
  return [
    button("Publish", () => publish(queue.vhost, "amq.default", queue.name)),
    when(stores, [
      button("Messages", () => navigate("queues", queue.vhost, queue.name, "messages")),
      button("Peek", () => peek(queue)),
    ]),
    when(isWorkQueue(queue), [
      button("Redrive", () => startJob(queue, "redrive"), hasDeadLetters ? "primary" : undefined),
      button("Move", () => startJob(queue, "move")),
      pauseButton(queue),
    ]),
    menu("More", [
      when(isWorkQueue(queue), [button("Get", () => getMessages(queue))]),
      when(stores, exportButton(queue)),
      when(stores && hasRole("administrator"), [button("Import", () => importMessages(queue))]),
      when(stores && !queue.exclusive, [button("Change arguments", () => changeArguments(queue))]),
      destructiveButtons(queue),
    ]),
  ];
};
