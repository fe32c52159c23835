// Clients under the names that they chose.

import { UNKNOWN } from "../format.js";
import { link, note } from "./display.js";

export const CLIENT_NAME_FIELDS = ["user_provided_name", "client_id", "container_id"];

/** The connection name, MQTT client ID or AMQP 1.0 container ID, if any. @param {Api.ClientNames} client */
export const clientName = (client) => client.user_provided_name || client.client_id || client.container_id;

/** @param {Api.Client} client */
export const clientLink = (client) => link(clientName(client) || client.name, "connections", client.name);

/** The client of a consumer or publisher. @type {Column<{client?: Api.Client}>} */
export const CLIENT = {
  title: "Client",
  key: "client.name",
  searched: ["user", ...CLIENT_NAME_FIELDS].map((field) => `client.${field}`),
  cell: ({ client }) => (client ? [clientLink(client), note(`${client.user} · ${client.protocol}`)] : UNKNOWN),
};
