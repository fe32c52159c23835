// Client connections of all protocols.

import { get, path, request, scoped } from "../api.js";
import { Charts } from "../components/charts.js";
import { CLIENT_NAME_FIELDS, clientLink, clientName } from "../components/clients.js";
import { NODE, numberColumn, optional, stateColumn, textColumn, VHOST, wide } from "../components/columns.js";
import { openForm } from "../components/dialog.js";
import {
  badge,
  button,
  card,
  empty,
  facts,
  heading,
  note,
  pairs,
  sideBySide,
  stateBadge,
  when,
} from "../components/display.js";
import { input } from "../components/fields.js";
import { pagedTable, table } from "../components/table.js";
import { byteRate, bytes, dateTime } from "../format.js";
import { hasRole, session } from "../session.js";
import { navigate } from "../state.js";
import { CHANNEL_COLUMNS } from "./channels.js";

/** @param {unknown} seconds */
const heartbeat = (seconds) => (seconds ? `${seconds}s` : "off");

/** Why publishes wait, by the API's `hold_reason`. @type {Record<string, string>} */
const HOLD_REASONS = {
  memory_alarm: "A node is low on memory",
  disk_alarm: "A node is low on disk space",
  quota: "The virtual host is at its quota",
  metadata: "The node is catching up with new routes",
  queues: "Queues have yet to take earlier messages",
  client: "The client does not read its replies",
  intake: "Large messages are taking turns",
};

/** @param {Api.Connection} connection */
const holdReason = ({ hold_reason }) => hold_reason && (HOLD_REASONS[hold_reason] ?? hold_reason);

/** @type {Column<Api.Connection>[]} */
export const CONNECTION_COLUMNS = [
  {
    title: "Name",
    key: "name",
    needs: CLIENT_NAME_FIELDS,
    searched: CLIENT_NAME_FIELDS,
    cell: (connection) => [clientLink(connection), note(when(clientName(connection), connection.name))],
  },
  wide(VHOST),
  wide(NODE),
  textColumn("User", "user"),
  {
    title: "Protocol",
    key: "protocol",
    needs: ["ssl"],
    cell: ({ protocol, ssl }) => [protocol, " ", when(ssl, badge("TLS", "good"))],
  },
  {
    ...stateColumn(),
    needs: ["hold_reason"],
    cell: (connection) => [stateBadge(connection.state), note(holdReason(connection))],
  },
  optional(numberColumn("Connected", "connected_at", dateTime)),
  wide(numberColumn("From client", "recv_oct_details.rate", byteRate)),
  wide(numberColumn("To client", "send_oct_details.rate", byteRate)),
];

const SESSION_COLUMNS = [
  textColumn("Session", "channel_number"),
  numberColumn("Incoming window", "incoming_window"),
  numberColumn("Client's window", "remote_incoming_window"),
  numberColumn("Unsettled", "outgoing_unsettled_deliveries"),
];
const LINK_COLUMNS = [
  textColumn("Name", "link_name"),
  textColumn("Session", "session"),
  textColumn("Client's role", "role"),
  textColumn("Address", "address"),
  numberColumn("Delivery count", "delivery_count"),
  numberColumn("Credit", "credit"),
  numberColumn("Unconfirmed", "unconfirmed_messages"),
];

/** @type {Page} */
export const connectionsPage = async () => {
  const columns = [...CONNECTION_COLUMNS, wide(numberColumn("Channels", "channels"))];
  return [
    heading("Connections", "The filter matches names, users, client IDs and addresses"),
    await pagedTable("connections", scoped("connections"), columns, { match_client: true }),
  ];
};

/** @type {Page} */
export const mqttPage = async () => {
  const columns = [...CONNECTION_COLUMNS, numberColumn("Keep alive", "timeout", heartbeat)];
  return [
    heading("MQTT", "Connections over TCP and WebSocket, with their client IDs"),
    await pagedTable("MQTT connections", scoped("connections"), columns, { protocol: "mqtt", match_client: true }),
  ];
};

/** @param {string} name */
function closeConnection(name) {
  openForm({
    title: `Close ${name}`,
    verb: "Close connection",
    danger: true,
    fields: () =>
      input("reason", "Reason", {
        value: "Closed from the web UI",
        hint: "Sent to the client. Its unacknowledged messages are requeued.",
      }),
    submit: async ({ reason }) => {
      // A header value is a string of bytes.
      const headers = { "x-reason": String.fromCharCode(...new TextEncoder().encode(reason)) };
      await request(path`connections/${name}`, { method: "DELETE", headers });
      navigate("connections");
    },
  });
}

/** @param {Api.Session[]} sessions */
function sessionCards(sessions) {
  const links = sessions.flatMap(({ channel_number: session, incoming_links, outgoing_links }) => [
    ...incoming_links.map((link) => ({ ...link, session, role: "sender", address: link.target_address })),
    ...outgoing_links.map((link) => ({ ...link, session, role: "receiver", address: link.source_address })),
  ]);
  return [
    card("Sessions", table("sessions", sessions, SESSION_COLUMNS)),
    card("Links", table("links", links, LINK_COLUMNS)),
  ];
}

/** @param {Api.Connection} connection */
async function protocolCards({ name, protocol }) {
  if (protocol.includes("AMQP 1")) return sessionCards(await get(path`connections/${name}/sessions`));
  if (!protocol.includes("AMQP 0")) return null;
  /** @type {Api.Channel[]} */
  const channels = await get(path`connections/${name}/channels`);
  return card("Channels", table("channels", channels, CHANNEL_COLUMNS));
}

/** @type {Page} */
export const connectionPage = async (name) => {
  const charts = new Charts("connection");
  /** @type {Api.Connection} */
  const connection = await get(path`connections/${name}`, charts.query);
  const mayClose = hasRole("administrator") || connection.user === session.user?.name;
  const details = facts({
    "Publishes held": holdReason(connection),
    Address: name,
    Node: connection.node,
    User: connection.user,
    Authentication: connection.auth_mechanism,
    TLS: connection.ssl ? (connection.ssl_protocol ?? "yes") : "no",
    Certificate: connection.peer_cert_subject,
    Connected: dateTime(connection.connected_at),
    Traffic: `${bytes(connection.recv_oct)} from the client, ${bytes(connection.send_oct)} to it`,
    Heartbeat: heartbeat(connection.timeout),
    "Frame limit": when(connection.frame_max, bytes(connection.frame_max)),
  });
  return [
    heading(
      clientName(connection) || name,
      [`${connection.protocol} connection to ${connection.vhost} `, stateBadge(connection.state)],
      when(
        mayClose,
        button("Close connection", () => closeConnection(name), "danger"),
      ),
    ),
    sideBySide(charts.card("traffic", connection), card("Details", details)),
    await protocolCards(connection),
    card("Client properties", pairs(connection.client_properties) ?? empty("The client sent none.")),
  ];
};
