// Finds messages by their ids. The node searches the whole queue, and sends only the matches.

import { path, request } from "../api.js";
import { closeDialogs, openForm } from "../components/dialog.js";
import { badge, button, empty, note, when } from "../components/display.js";
import { inline, input } from "../components/fields.js";
import { messageCard, payloadBytes, shortened } from "../components/message.js";
import { count, counted } from "../format.js";
import { parseJson } from "../json.js";
import { html } from "../vendor.js";
import { startJob } from "./jobs.js";

const MATCHES_SHOWN = 20;

/** Jobs take only the messages that wait in their queue. @param {Api.ExportedMessage} message */
const isWaiting = ({ state }) => state === "ready" || state === "delayed";

/** @type {(queue: Api.Named, ids: Record<string, string>) => Promise<Api.ExportedMessage[]>} */
const search = async ({ vhost, name }, ids) => {
  const query = new URLSearchParams({ ...ids, count: String(MATCHES_SHOWN + 1) });
  const lines = await (await request(`${path`queues/${vhost}/${name}/export`}?${query}`)).text();
  return lines.split("\n").filter(Boolean).map(parseJson);
};

/** @type {(vhost: string, line: Api.ExportedMessage, index: number) => View} */
const matchCard = (vhost, line, index) => {
  const message = shortened({ ...line, properties: line.properties ?? {}, payload_bytes: payloadBytes(line).length });
  const state = line.state && badge(line.state, isWaiting(line) ? "" : "warn");
  return messageCard(vhost, message, `Match ${index + 1}`, false, state);
};

/** @type {(queue: Api.Queue, ids: Record<string, string>, found: Api.ExportedMessage[]) => View} */
const summary = (queue, ids, found) => {
  const hasMore = found.length > MATCHES_SHOWN;
  const waiting = found.filter(isWaiting).length;
  /** @param {Api.Job["action"]} action */
  const start = (action) => () => {
    closeDialogs();
    startJob(queue, action, { ...ids, ...(!hasMore && { count: String(waiting) }) });
  };
  const text = hasMore ? `These are the first ${count(MATCHES_SHOWN)} matches.` : `Found ${counted(found.length, "message")}.`;
  const actions = [
    button("Move", start("move")),
    when(!queue.protected_from_deletion, button("Delete", start("delete"), "danger")),
  ];
  const hasJobs = queue.type !== "stream";
  return html`<div class="row spread">
      <p>${text}</p>
      <div class="row">${when(hasJobs && waiting, actions)}</div>
    </div>
    ${note(when(hasJobs && waiting < found.length, "Only ready and delayed messages can be moved or deleted."))}`;
};

/** @param {Api.Queue} queue */
export function findMessages(queue) {
  openForm({
    title: `Find messages in ${queue.name}`,
    verb: "Find",
    readOnly: true,
    fields: () => [
      inline(input("message_id", "Message ID"), input("correlation_id", "Correlation ID")),
      note("The whole id has to match. The search reads all messages, also those that consumers hold, and changes none."),
    ],
    submit: async (values) => {
      const ids = Object.fromEntries(Object.entries(values).filter(([, id]) => id));
      if (!Object.keys(ids).length) throw new Error("Enter a message ID or a correlation ID.");
      const found = await search(queue, ids);
      if (!found.length) return empty("No message has this id.");
      return [summary(queue, ids, found), found.slice(0, MATCHES_SHOWN).map((line, at) => matchCard(queue.vhost, line, at))];
    },
  });
}
