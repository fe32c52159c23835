// The runtime parameters that define shovels and federation upstreams.

import { find, get, path, put, scoped } from "../api.js";
import { actionsColumn, textColumn, VHOST } from "../components/columns.js";
import { deleteButton, editButton, openForm } from "../components/dialog.js";
import { card, note, pairs } from "../components/display.js";
import { input, select } from "../components/fields.js";
import { TableEditor } from "../components/table-editor.js";
import { table } from "../components/table.js";
import { redactUri, redactUris } from "../format.js";
import { hasRole } from "../session.js";

const ACK_MODES = Object.entries({
  "on-confirm": "On confirm (safe)",
  "on-publish": "On publish",
  "no-ack": "Never",
});

export const ackModeField = () => select("ackMode", "Acknowledge", ACK_MODES, "on-confirm");

/** @param {string} key */
const isUriKey = (key) => key.endsWith("uri");

/** One URI, or a list of alternatives. @param {string} text */
export function parseUris(text) {
  const uris = text.trim().split(/\s+/);
  return uris.length === 1 ? uris[0] : uris;
}

/**
 * The text with which a URI's field starts. The API gives the credentials only to administrators, so for other users
 * the field of a remote broker starts empty: saving what they got would remove the credentials.
 * @param {unknown} value
 */
function initialUris(value) {
  const uris = [value].flat().map(redactUri);
  return hasRole("administrator") || uris.every((uri) => /^\w+:\/\/(\/|$)/.test(uri)) ? uris.join(" ") : "";
}

/** @type {(resource: string, parameter: Api.Parameter, shortcuts: Record<string, string>) => void} */
const edit = (resource, { name, value }, shortcuts) => {
  const uriKeys = Object.keys(value).filter(isUriKey).sort().reverse();
  const editor = new TableEditor("Settings", Object.fromEntries(Object.entries(value).filter(([key]) => !isUriKey(key))));
  openForm({
    title: `Edit ${name}`,
    verb: "Save",
    fields: () => [
      uriKeys.map((key) => input(key, key, { value: initialUris(value[key]), required: true })),
      note("The credentials and options of a URI are hidden. If you change the URI, enter them again."),
      editor.view(shortcuts),
    ],
    submit: (texts) => {
      const uris = uriKeys.map((key) => [key, texts[key] === initialUris(value[key]) ? value[key] : parseUris(texts[key])]);
      return put(resource, { value: { ...Object.fromEntries(uris), ...editor.value() } });
    },
  });
};

/** @param {Api.Parameter} parameter */
const settings = ({ value }) =>
  pairs(
    Object.fromEntries(
      Object.entries(value).map(([key, setting]) => [key, isUriKey(key) ? redactUris(setting) : setting]),
    ),
  );

/** @type {(title: string, component: string, deletionEffect: string, shortcuts: Record<string, string>) => Promise<View>} */
export const parametersCard = async (title, component, deletionEffect, shortcuts) => {
  if (!hasRole("policymaker")) return null;
  /** @type {Api.Parameter[] | null} */
  const parameters = await find(scoped(`parameters/${component}`));
  /** @type {Column<Api.Parameter>[]} */
  const columns = [
    textColumn("Name", "name"),
    VHOST,
    { title: "Settings", cell: settings },
    actionsColumn(({ vhost, name }) => {
      const resource = path`parameters/${component}/${vhost}/${name}`;
      /** @param {Api.Parameter} present */
      const open = (present) => edit(resource, present, shortcuts);
      return [editButton("Edit", () => get(resource), open), deleteButton(name, deletionEffect, resource)];
    }),
  ];
  return card(title, table(title.toLowerCase(), parameters ?? [], columns));
};
