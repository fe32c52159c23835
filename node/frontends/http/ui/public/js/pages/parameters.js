// The runtime parameters that define shovels and federation upstreams.

import { find, path, scoped } from "../api.js";
import { actionsColumn, textColumn, VHOST } from "../components/columns.js";
import { deleteButton } from "../components/dialog.js";
import { card, pairs } from "../components/display.js";
import { select } from "../components/fields.js";
import { table } from "../components/table.js";
import { redactUris } from "../format.js";
import { hasRole } from "../session.js";

const ACK_MODES = Object.entries({
  "on-confirm": "On confirm (safe)",
  "on-publish": "On publish",
  "no-ack": "Never",
});

export const ackModeField = () => select("ackMode", "Acknowledge", ACK_MODES, "on-confirm");

/** @param {Api.Parameter} parameter */
const settings = ({ value }) =>
  pairs(
    Object.fromEntries(
      Object.entries(value).map(([key, setting]) => [key, key.endsWith("uri") ? redactUris(setting) : setting]),
    ),
  );

/** @type {(title: string, component: string, deletionEffect: string) => Promise<View>} */
export const parametersCard = async (title, component, deletionEffect) => {
  if (!hasRole("policymaker")) return null;
  /** @type {Api.Parameter[] | null} */
  const parameters = await find(scoped(`parameters/${component}`));
  /** @type {Column<Api.Parameter>[]} */
  const columns = [
    textColumn("Name", "name"),
    VHOST,
    { title: "Settings", cell: settings },
    actionsColumn(({ vhost, name }) =>
      deleteButton(name, deletionEffect, path`parameters/${component}/${vhost}/${name}`),
    ),
  ];
  return card(title, table(title.toLowerCase(), parameters ?? [], columns));
};
