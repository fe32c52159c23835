// Shovels: their status and definitions.

import { create, find, path, remove, scoped } from "../api.js";
import { actionsColumn, NODE, numberColumn, textColumn, VHOST } from "../components/columns.js";
import { confirmButton, openForm } from "../components/dialog.js";
import { button, card, heading, note, notice, stateBadge, when } from "../components/display.js";
import { inline, input, nameField, select, vhostField } from "../components/fields.js";
import { TableEditor } from "../components/table-editor.js";
import { table } from "../components/table.js";
import { plain, redactUris } from "../format.js";
import { hasRole } from "../session.js";
import { ackModeField, parametersCard } from "./parameters.js";

/** @typedef {"src" | "dest"} Side */

const KINDS = Object.entries({ queue: "Queue", exchange: "Exchange", address: "AMQP 1.0 address" });
const SETTINGS = {
  "src-prefetch-count": "number",
  "reconnect-delay": "number",
  "src-delete-after": "string",
  "dest-add-forward-headers": "boolean",
  "dest-unroutable": "string",
};

/** A URI without a host means this cluster. @param {string} vhost */
const localUri = (vhost) => path`amqp:///${vhost}`;

/** @type {(title: string, side: Side) => Column<Api.Shovel>} */
const endpointColumn = (title, side) => ({
  title,
  cell: (shovel) => [
    plain(KINDS.map(([kind]) => shovel[`${side}_${kind}`]).find(Boolean)),
    note(redactUris(shovel[`${side}_uri`])),
  ],
});

/** @param {Api.Shovel} shovel */
const restartButton = ({ vhost, name, type }) =>
  when(
    type === "dynamic" && hasRole("policymaker"),
    confirmButton("Restart", name, "Messages in flight may be delivered twice.", () =>
      remove(path`shovels/vhost/${vhost}/${name}/restart`),
    ),
  );

/** @type {Column<Api.Shovel>[]} */
const COLUMNS = [
  textColumn("Name", "name"),
  VHOST,
  NODE,
  { title: "State", key: "state", cell: ({ state, reason }) => [stateBadge(state), note(reason)] },
  endpointColumn("Source", "src"),
  endpointColumn("Destination", "dest"),
  numberColumn("Forwarded", "forwarded"),
  actionsColumn(restartButton),
];

/** @type {(label: string, side: Side, values: Record<string, string>) => View} */
const endpointFields = (label, side, values) => [
  inline(
    select(`${side}Kind`, `${label} kind`, KINDS, "queue"),
    input(side, label, { required: true }),
    when(values[`${side}Kind`] === "exchange", input(`${side}Key`, `${label} routing key`)),
  ),
  input(`${side}Uri`, `${label} URI`, {
    required: values[`${side}Kind`] === "address",
    hint: "Empty for a queue or exchange in the shovel's virtual host.",
  }),
];

/** @type {(side: Side, values: Record<string, string>) => Api.Table} */
const endpoint = (side, values) => ({
  [`${side}-protocol`]: values[`${side}Kind`] === "address" ? "amqp10" : "amqp091",
  [`${side}-uri`]: values[`${side}Uri`] || localUri(values.vhost),
  [`${side}-${values[`${side}Kind`]}`]: values[side],
  [`${side}-exchange-key`]: values[`${side}Key`] || undefined,
});

function addShovel() {
  const editor = new TableEditor("Settings");
  openForm({
    title: "Add shovel",
    verb: "Add",
    fields: (values) => [
      inline(nameField(), vhostField(), ackModeField()),
      endpointFields("Source", "src", values),
      endpointFields("Destination", "dest", values),
      editor.view(SETTINGS),
    ],
    submit: (values) =>
      create(path`parameters/shovel/${values.vhost}/${values.name}`, {
        value: {
          ...endpoint("src", values),
          ...endpoint("dest", values),
          "ack-mode": values.ackMode,
          ...editor.value(),
        },
      }),
  });
}

async function statusCard() {
  if (!hasRole("monitoring")) return null;
  /** @type {Api.Shovel[] | null} */
  const shovels = await find(scoped("shovels"));
  return shovels
    ? card("Status", table("shovels", shovels, COLUMNS))
    : notice("", "Shovels are not enabled on this node.");
}

/** @type {Page} */
export const shovelsPage = async () => [
  heading(
    "Shovels",
    "Move messages within this cluster, or between brokers",
    when(hasRole("policymaker"), button("Add shovel", addShovel, "primary")),
  ),
  await Promise.all([
    statusCard(),
    parametersCard("Definitions", "shovel", "The shovel stops. Unacknowledged messages stay at the source.", SETTINGS),
  ]),
];
