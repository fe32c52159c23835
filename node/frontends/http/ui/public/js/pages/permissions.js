// Permissions and topic permissions, of a user or in a virtual host.

import { get, getCached, path, put, remove } from "../api.js";
import { actionsColumn } from "../components/columns.js";
import { confirmButton, editButton, openForm } from "../components/dialog.js";
import { card, code, link, note, notice } from "../components/display.js";
import { inline, input, vhostField } from "../components/fields.js";
import { table } from "../components/table.js";

/** @typedef {{title: string, collection: string, fields: [key: keyof Api.Permission, label: string][], effect: string}} Kind */

/** @type {Kind["fields"]} */
const ACCESS = [
  ["write", "Write"],
  ["read", "Read"],
];

/** @type {Kind[]} */
const KINDS = [
  {
    title: "Permissions",
    collection: "permissions",
    fields: [["configure", "Configure"], ...ACCESS],
    effect: "The user loses access to the virtual host.",
  },
  {
    title: "Topic permissions",
    collection: "topic-permissions",
    fields: [["exchange", "Exchange"], ...ACCESS],
    effect: "The user may use any routing key on this exchange.",
  },
];

/** @type {(kind: Kind, present: Api.Permission) => View} */
const replacedNotice = (kind, present) => {
  const patterns = kind.fields.filter(([key]) => key !== "exchange");
  const items = patterns.map(([key, label]) => [`\n${label}: `, code(present[key] || '""')]);
  return notice("warn", `This replaces what ${present.user} has in ${present.vhost}:`, items);
};

/** @type {(kind: Kind, known: Partial<Api.Permission>, existing: Api.Permission[]) => void} */
const edit = (kind, known, existing) => {
  /** @param {Record<string, string>} values */
  const fields = ({ user, vhost, exchange }) => {
    const present = existing.find((row) => row.user === user && row.vhost === vhost && row.exchange === exchange);
    // A field follows its initial value until the user edits it. The exchange selects the row, so it must not follow.
    const initial = { configure: ".*", write: ".*", read: ".*", ...present, exchange: known.exchange ?? "amq.topic" };
    return [
      inline(
        input("user", "User", { value: known.user, required: true, readonly: Boolean(known.user) }),
        vhostField(known.vhost),
      ),
      inline(kind.fields.map(([key, label]) => input(key, label, { value: initial[key] }))),
      note("Patterns are regular expressions: .* allows everything, and an empty one nothing."),
      present && replacedNotice(kind, present),
    ];
  };
  openForm({
    title: `Set ${kind.title.toLowerCase()}`,
    verb: "Save",
    fields,
    submit: ({ user, vhost, ...patterns }) => put(path`${kind.collection}/${vhost}/${user}`, patterns),
  });
};

/** @type {(label: string, kind: Kind, known: Partial<Api.Permission>) => View} */
const setButton = (label, kind, known) => {
  const owner = known.user ? path`users/${known.user}` : path`vhosts/${known.vhost ?? ""}`;
  return editButton(
    label,
    () => get(`${owner}/${kind.collection}`),
    (/** @type {Api.Permission[]} */ existing) => edit(kind, known, existing),
  );
};

/** @type {(kind: Kind, permission: Api.Permission) => View} */
const actions = (kind, permission) => {
  const { user, vhost, exchange } = permission;
  const resource =
    path`${kind.collection}/${vhost}/${user}` + (exchange === undefined ? "" : path`/${exchange || "amq.default"}`);
  return [
    setButton("Edit", kind, { user, vhost, exchange }),
    confirmButton(
      "Clear",
      `${kind.title.toLowerCase()} of ${user} in ${vhost}`,
      kind.effect,
      () => remove(resource),
      "danger",
    ),
  ];
};

/** @type {(kind: Kind) => Column<Api.Permission>[]} */
const columns = (kind) => [
  { title: "User", key: "user", cell: ({ user }) => link(user, "users", user) },
  { title: "Virtual host", key: "vhost", cell: ({ vhost }) => link(vhost, "vhosts", vhost) },
  ...kind.fields.map(([key, title]) => ({ title, key, cell: (/** @type {Api.Permission} */ row) => code(row[key]) })),
  actionsColumn((permission) => actions(kind, permission)),
];

/** @type {(resource: string, owner: {user: string} | {vhost: string}) => Promise<View>} */
export const permissionCards = (resource, owner) =>
  Promise.all(
    KINDS.map(async (kind) => {
      /** @type {Api.Permission[]} */
      const rows = await getCached(`${resource}/${kind.collection}`);
      const noun = kind.title.toLowerCase();
      return card(kind.title, table(noun, rows, columns(kind)), setButton(`Set ${noun}`, kind, owner));
    }),
  );
