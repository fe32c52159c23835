// Streams, and the clients of the stream protocol.

import { get, path, put, scoped } from "../api.js";
import { NODE, numberColumn, stateColumn, textColumn, VHOST, wide } from "../components/columns.js";
import { openForm } from "../components/dialog.js";
import { button, card, heading, link, queueLink } from "../components/display.js";
import { inline, input, nameField, picker, vhostField } from "../components/fields.js";
import { TableEditor } from "../components/table-editor.js";
import { table } from "../components/table.js";
import { bytes } from "../format.js";
import { query, setQuery } from "../state.js";
import { CONNECTION_COLUMNS } from "./connections.js";
import { queueArguments } from "./queue-settings.js";
import { addQueue } from "./queues.js";

const MAX_STREAMS = 100;
const PROTOCOL = { protocol: "stream" };

/** @type {Column<Api.Queue>[]} */
const STREAM_COLUMNS = [
  { title: "Name", key: "name", cell: ({ vhost, name }) => queueLink(vhost, name) },
  wide(VHOST),
  wide(NODE),
  wide(stateColumn()),
  numberColumn("Messages", "messages"),
  numberColumn("Size", "message_bytes", bytes),
];

/** @type {Column<Api.StreamClient>[]} */
const CLIENT_COLUMNS = [
  { title: "Stream", key: "queue.name", cell: ({ queue }) => queueLink(queue.vhost, queue.name) },
  {
    title: "Connection",
    key: "connection_details.name",
    cell: ({ connection_details: { name } }) => link(name, "connections", name),
  },
];
const PUBLISHER_COLUMNS = [
  ...CLIENT_COLUMNS,
  textColumn("Reference", "reference"),
  numberColumn("Published", "published"),
  numberColumn("Confirmed", "confirmed"),
  numberColumn("Failed", "errored"),
];
const CONSUMER_COLUMNS = [
  ...CLIENT_COLUMNS,
  stateColumn("activity_status"),
  numberColumn("Consumed", "consumed"),
  numberColumn("Offset", "offset"),
  numberColumn("Lag", "offset_lag"),
  numberColumn("Credits", "credits"),
];

function addSuperStream() {
  const editor = new TableEditor("Arguments");
  openForm({
    title: "Add super stream",
    verb: "Add",
    fields: () => [
      nameField(),
      inline(vhostField(), input("partitions", "Partitions", { type: "number", value: 3, min: 1, required: true })),
      editor.view(queueArguments("stream")),
    ],
    submit: ({ vhost, name, partitions }) =>
      put(path`stream/super-streams/${vhost}/${name}`, { partitions: Number(partitions), arguments: editor.value() }),
  });
}

async function streamsCard() {
  // The API has no filter by type, but "stream" sorts last of the types.
  const columns = ["type", ...STREAM_COLUMNS.map(({ key }) => key)].join();
  /** @type {Api.Page<Api.Queue>} */
  const { items } = await get(scoped("queues"), {
    page: 1,
    page_size: MAX_STREAMS,
    sort: "type",
    sort_reverse: true,
    columns,
  });
  const streams = items.filter(({ type }) => type === "stream").sort((a, b) => a.name.localeCompare(b.name));
  const all = streams.length === MAX_STREAMS ? link(`Showing ${MAX_STREAMS}; Queues has them all`, "queues") : null;
  return card("Streams", table("streams", streams, STREAM_COLUMNS), all);
}

/** @type {Record<string, () => Promise<View>>} */
const CLIENT_TABLES = {
  Consumers: async () => table("stream consumers", await get(scoped("stream/consumers")), CONSUMER_COLUMNS),
  Publishers: async () => table("stream publishers", await get(scoped("stream/publishers")), PUBLISHER_COLUMNS),
  Connections: async () => table("stream connections", await get(scoped("connections"), PROTOCOL), CONNECTION_COLUMNS),
};

async function clientsCard() {
  const kinds = Object.keys(CLIENT_TABLES);
  const kind = kinds.find((name) => name === query().get("clients")) ?? kinds[0];
  const choices = picker("Kind of client", kinds, kind, (clients) => setQuery({ clients }));
  return card("Clients", await CLIENT_TABLES[kind](), choices);
}

/** @type {Page} */
export const streamsPage = async () => [
  heading(
    "Streams",
    "Replicated logs, and the clients of the stream protocol",
    button("Add super stream", addSuperStream),
    button("Add stream", () => addQueue("stream"), "primary"),
  ),
  await Promise.all([streamsCard(), clientsCard()]),
];
