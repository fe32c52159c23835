// What can be done to a queue and its messages.

import { download, get, path, put, remove, request } from "../api.js";
import { confirmButton, deleteButton, editButton, openForm } from "../components/dialog.js";
import { button, menu, note, notice, when } from "../components/display.js";
import { checkbox, input } from "../components/fields.js";
import { bytes, count, counted } from "../format.js";
import { hasRole } from "../session.js";
import { navigate } from "../state.js";
import { html } from "../vendor.js";
import { assessCounts, assessPurge, assessQueueDeletion } from "./deletions.js";
import { startJob } from "./jobs.js";
import { findMessages } from "./message-search.js";
import { getMessages, peek, publish } from "./messages.js";
import { changeArguments } from "./queue-arguments.js";

/** @param {Api.Named} queue */
const resourceOf = ({ vhost, name }) => path`queues/${vhost}/${name}`;

/** Whether consuming removes its messages, and it stores them until then. @param {Api.Queue} queue */
export const isWorkQueue = ({ type }) => ["classic", "quorum"].includes(type);

/** @param {Api.Queue} counts @returns {Effect} */
const describeExport = ({ messages = 0, message_bytes: size }) => ({
  view: html`<p>
    Downloads ${counted(messages, "message")} with ${bytes(size)} of payload as JSON Lines. They stay where they are. For a
    large queue use "warren messages export", which shows its progress.
  </p>`,
});

/** @param {Api.Queue} queue */
const exportButton = (queue) =>
  confirmButton(
    "Export",
    queue.name,
    () => assessCounts(queue, describeExport),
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
  return [
    when(isWorkQueue(queue), [
      button("Delete messages", () => startJob(queue, "delete"), "danger"),
      confirmButton("Purge", name, () => assessPurge(queue), () => remove(`${resource}/contents`), "danger"),
    ]),
    deleteButton(name, () => assessQueueDeletion(queue), resource, "queues"),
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
      button("Find", () => findMessages(queue)),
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
      when(stores && !queue.exclusive, editButton("Change arguments", () => get(resourceOf(queue)), changeArguments)),
      destructiveButtons(queue),
    ]),
  ];
};
