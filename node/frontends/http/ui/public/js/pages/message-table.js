// A queue's messages as a table that can be searched. It peeks, so the queue stays as it is.

import { get, path } from "../api.js";
import { numberColumn, textColumn, wide } from "../components/columns.js";
import { createDialog } from "../components/dialog.js";
import { button, code, heading, note, panel, queueLink, when } from "../components/display.js";
import { MAX_SHOWN_BYTES, messageCard, payloadBytes } from "../components/message.js";
import { pageButton, queryBox } from "../components/query-box.js";
import { plainTable } from "../components/table.js";
import { bytes, count } from "../format.js";
import { isCompound } from "../json.js";
import { session } from "../session.js";
import { query, refresh } from "../state.js";
import { html, render } from "../vendor.js";

/** @typedef {Api.Message & {position: number}} Row */
/** @typedef {{rows: Row[], end: number, isLast: boolean}} Found `end` is the offset after the last message that was read. */

const PAGE_SIZE = 50;
/** The most that the API gives at once. */
const BATCH = 100;
/** A search stops after so many messages, and the user decides whether it goes on. */
const MAX_SEARCHED = 2000;
const EXCERPT = 120;
const CONTEXT = 30;

/** The latest search. Timed refreshes reuse it, so they neither read bodies again nor move rows. @type {{key: string, found: Promise<Found>, stop: AbortController} | null} */
let latest = null;

function forget() {
  latest?.stop.abort();
  latest = null;
}

addEventListener("hashchange", forget);

/** Whether a name or a value at any depth has the text. @type {(value: unknown, text: string) => boolean} */
const contains = (value, text) =>
  isCompound(value)
    ? (Array.isArray(value) ? value : Object.entries(value)).some((part) => contains(part, text))
    : String(value).toLowerCase().includes(text);

/** Binary payloads have text in them too, which Base64 would hide. @param {Api.Message} message */
const payloadText = (message) =>
  message.payload_encoding === "base64" ? new TextDecoder().decode(payloadBytes(message)) : message.payload;

/** @type {(resource: string, offset: number, text: string, signal: AbortSignal) => Promise<Found>} */
const search = async (resource, offset, text, signal) => {
  /** @type {Found} */
  const found = { rows: [], end: offset, isLast: false };
  while (!found.isLast && found.end < offset + MAX_SEARCHED) {
    signal.throwIfAborted();
    const wanted = text ? BATCH : PAGE_SIZE + 1 - found.rows.length;
    /** @type {Api.Message[]} */
    const messages = await get(resource, { offset: found.end, count: wanted, truncate: MAX_SHOWN_BYTES });
    // Large messages make a batch short, so only an empty one is the end.
    found.isLast = !messages.length;
    for (const message of messages) {
      if (found.rows.length === PAGE_SIZE) return found;
      found.end += 1;
      if (contains([payloadText(message), message.routing_key, message.exchange, message.properties], text))
        found.rows.push({ ...message, position: found.end });
    }
  }
  return found;
};

/** @type {(resource: string, offset: number, text: string) => Promise<Found>} */
const searchOnce = (resource, offset, text) => {
  const key = JSON.stringify([session.user?.name, resource, offset, text]);
  if (latest?.key === key) return latest.found;
  forget();
  const stop = new AbortController();
  latest = { key, stop, found: search(resource, offset, text, stop.signal) };
  latest.found.catch(() => stop.signal.aborted || forget());
  return latest.found;
};

/** The payload's beginning, or the part around a match. @type {(row: Row, text: string) => View} */
const excerpt = (row, text) => {
  const payload = payloadText(row);
  const start = Math.max(payload.toLowerCase().indexOf(text) - CONTEXT, 0);
  return code([when(start, "…"), payload.slice(start, start + EXCERPT), when(payload.length > start + EXCERPT, "…")]);
};

/** @type {(vhost: string, row: Row) => void} */
const show = (vhost, row) => {
  const dialog = createDialog("Message");
  render(
    html`<form method="dialog" class="stack">
      ${messageCard(vhost, row, `Message ${count(row.position)}`, false)}
      <footer class="row"><button>Close</button></footer>
    </form>`,
    dialog,
  );
  dialog.showModal();
};

/** @type {Page} */
export const messageTablePage = async (vhost, name) => {
  const offset = Math.max(parseInt(query().get("offset") ?? "") || 0, 0);
  const text = (query().get("search") ?? "").toLowerCase();
  const { rows, end, isLast } = await searchOnce(path`queues/${vhost}/${name}/peek`, offset, text);

  /** @type {Column<Row>[]} */
  const columns = [
    { title: "Payload", cell: (row) => excerpt(row, text) },
    wide(textColumn("Routing key", "routing_key")),
    wide(textColumn("Message ID", "properties.message_id")),
    wide(numberColumn("Size", "payload_bytes", bytes)),
    numberColumn("Position", "position"),
    { title: "Details", numeric: true, cell: (row) => button("Show", () => show(vhost, row)) },
  ];
  const range = `${count(offset + 1)}–${count(end)}`;
  const extent = `${text ? `${count(rows.length)} found in messages` : "Messages"} ${range}${isLast ? ", the last ones" : ""}`;
  const reload = () => {
    forget();
    refresh();
  };

  return [
    heading("Messages", ["Waiting in ", queueLink(vhost, name), ". Looking changes nothing."], button("Reload", reload)),
    panel(
      html`<div class="row spread">
          ${queryBox("Search messages", "search", "offset")}
          <div class="row">
            <span class="muted">${when(end > offset, extent)}</span>
            ${pageButton("First", offset, { offset: "" })}
            ${when(!text, pageButton("Previous", offset, { offset: String(Math.max(offset - PAGE_SIZE, 0)) }))}
            ${pageButton(text ? "Search further" : "Next", !isLast, { offset: String(end) })}
          </div>
        </div>
        ${plainTable(text ? "matching messages" : "messages", rows, columns)}
        ${note(`A search covers routing keys, properties, headers and the first ${count(MAX_SHOWN_BYTES)} bytes of payloads.`)}`,
    ),
  ];
};
