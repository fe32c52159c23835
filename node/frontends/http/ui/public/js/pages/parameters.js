// The runtime parameters that define shovels and federation upstreams.

import { find, get, path, replace, scoped } from "../api.js";
import { actionsColumn, textColumn, VHOST } from "../components/columns.js";
import { deleteButton, editButton, openForm } from "../components/dialog.js";
import { card, note, notice, pairs } from "../components/display.js";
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

/** A URI without a host means this cluster. @param {unknown} uri */
const isLocal = (uri) => /^\w+:\/\/(\/|$)/.test(redactUri(uri));

/** One URI, or a list of alternatives. @param {string} text */
export function parseUris(text) {
  const uris = text.trim().split(/\s+/);
  return uris.length === 1 ? uris[0] : uris;
}

/**
 * The text with which a URI's field starts. The API gives the credentials only to administrators, so for other users
 * the field of a remote broker starts empty: saving what they got would remove the credentials. The API keeps those of
 * an unchanged URI of this cluster.
 * @param {unknown} value
 */
function initialUris(value) {
  const uris = [value].flat().map(redactUri);
  return hasRole("administrator") || uris.every(isLocal) ? uris.join(" ") : "";
}

/** What a field's text stands for. Each URI that is left as it was shown keeps its hidden parts. @type {(text: string, stored: unknown) => unknown} */
const editedUris = (text, stored) => {
  if (text === initialUris(stored)) return stored;
  const unused = [stored].flat();
  const uris = [parseUris(text)].flat().map((uri) => {
    const at = unused.findIndex((old) => redactUri(old) === uri);
    return at < 0 ? uri : unused.splice(at, 1)[0];
  });
  return uris.length === 1 ? uris[0] : uris;
};

/** @param {unknown} uri */
const hasCredentials = (uri) => String(uri).includes("@");

/** Whether a URI without credentials takes the place of one that has some, or may have. @type {(edited: unknown, stored: unknown) => boolean} */
const dropsCredentials = (edited, stored) => {
  const before = [stored].flat();
  const bare = [edited].flat().filter((uri) => !isLocal(uri) && !hasCredentials(uri));
  if (!hasRole("administrator")) return bare.length > 0;
  return before.some(hasCredentials) && bare.some((uri) => !before.includes(uri));
};

/** @param {unknown[]} uris */
const hiddenPartsNote = (uris) =>
  hasRole("administrator") || uris.flat().every(isLocal)
    ? note("The credentials and options of a URI are hidden. If you change the URI, enter them again.")
    : notice("warn", "Saving removes the hidden credentials and options of each URI with a host, unless you enter them again.");

/** @type {(resource: string, parameter: Api.Parameter, shortcuts: Record<string, string>) => void} */
const edit = (resource, { name, value }, shortcuts) => {
  const uriKeys = Object.keys(value).filter(isUriKey).sort().reverse();
  const editor = new TableEditor("Settings", Object.fromEntries(Object.entries(value).filter(([key]) => !isUriKey(key))));
  /** @param {string} key */
  const uriField = (key) => {
    const text = initialUris(value[key]);
    return input(key, key, { value: text, required: true, hint: text ? undefined : `Now: ${redactUris(value[key])}` });
  };
  openForm({
    title: `Edit ${name}`,
    verb: "Save",
    fields: () => [uriKeys.map(uriField), hiddenPartsNote(uriKeys.map((key) => value[key])), editor.view(shortcuts)],
    assess: async (texts) => {
      const risks = uriKeys.filter((key) => dropsCredentials(editedUris(texts[key], value[key]), value[key]));
      return { view: risks.map((key) => notice("bad", `The new ${key} has no user name and password.`)), risks };
    },
    submit: (texts) => {
      const uris = uriKeys.map((key) => [key, editedUris(texts[key], value[key])]);
      return replace(resource, { value: { ...Object.fromEntries(uris), ...editor.value() } });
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
