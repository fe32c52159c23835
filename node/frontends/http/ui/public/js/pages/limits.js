// Limits of virtual hosts and users.

import { get, path, put, scoped } from "../api.js";
import { actionsColumn, numberColumn, textColumn } from "../components/columns.js";
import { deleteButton, editButton, openForm } from "../components/dialog.js";
import { card, heading, note, when } from "../components/display.js";
import { inline, input, select, vhostField } from "../components/fields.js";
import { table } from "../components/table.js";
import { count } from "../format.js";

/** @typedef {{owner: "vhost" | "user", label: string, names: string[]}} Kind */

/** @type {Kind[]} */
const KINDS = [
  { owner: "vhost", label: "Virtual host", names: ["max-connections", "max-queues", "max-bytes"] },
  { owner: "user", label: "User", names: ["max-connections", "max-channels"] },
];

/** @type {(kind: Kind, existing: Api.Limits[]) => void} */
const setLimit = ({ owner, label, names }, existing) => {
  /** @param {Record<string, string>} values */
  const fields = (values) => {
    const present = existing.find((entry) => entry[owner] === values[owner])?.value[values.limit];
    return [
      inline(
        owner === "vhost" ? vhostField() : input("user", label, { required: true }),
        select("limit", "Limit", names, names[0]),
        input("value", "Value", { type: "number", min: 0, required: true, value: present }),
      ),
      note(when(present !== undefined, `This replaces the limit of ${count(present)}.`)),
    ];
  };
  openForm({
    title: `Set ${label.toLowerCase()} limit`,
    verb: "Save",
    fields,
    submit: (values) => put(path`${owner}-limits/${values[owner]}/${values.limit}`, { value: Number(values.value) }),
  });
};

/** @param {Kind} kind */
async function limitsCard(kind) {
  /** @type {Api.Limits[]} */
  const limits = await get(kind.owner === "vhost" ? scoped("vhost-limits") : "user-limits");
  const rows = limits.flatMap((entry) =>
    Object.entries(entry.value).map(([name, value]) => ({ owner: entry[kind.owner] ?? "", name, value })),
  );
  /** @type {Column<(typeof rows)[number]>[]} */
  const columns = [
    textColumn(kind.label, "owner"),
    textColumn("Limit", "name"),
    numberColumn("Value", "value"),
    actionsColumn(({ owner, name }) =>
      deleteButton(`${name} of ${owner}`, "The limit is lifted.", path`${kind.owner}-limits/${owner}/${name}`),
    ),
  ];
  const noun = `${kind.label.toLowerCase()} limit`;
  return card(
    `${kind.label}s`,
    table(`${noun}s`, rows, columns),
    editButton(
      `Set ${noun}`,
      () => get(`${kind.owner}-limits`),
      (/** @type {Api.Limits[]} */ existing) => setLimit(kind, existing),
    ),
  );
}

/** @type {Page} */
export const limitsPage = async () => [heading("Limits"), await Promise.all(KINDS.map(limitsCard))];
