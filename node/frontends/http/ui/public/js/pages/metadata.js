// The metadata tree, read-only.

import { ApiError, get } from "../api.js";
import { numberColumn, wide } from "../components/columns.js";
import { badge, card, facts, heading, note, pairs, sideBySide, when } from "../components/display.js";
import { pageButton, queryBox } from "../components/query-box.js";
import { plainTable } from "../components/table.js";
import { bytes, count } from "../format.js";
import { href, query, refresh } from "../state.js";
import { html } from "../vendor.js";

const PAGE_SIZE = 50;
/** Where the broker's records lie. */
const START = "/:warren";

/** The paths of the tree nodes that are unfolded on this page. @type {Set<string>} */
const unfolded = new Set();
addEventListener("hashchange", () => unfolded.clear());

/** A row of the tree. Only an unfolded one has `opened`. @typedef {Api.TreeNode & {depth: number, opened?: Api.OpenTreeNode}} Row */

/** @type {(label: string, path: string) => View} */
const pathLink = (label, path) => html`<a href="${href("metadata")}?${new URLSearchParams({ path })}">${label}</a>`;

/** The name of the cluster's node that has this id, if any has. @type {(reply: Api.OpenTreeNode, id: string) => string | undefined} */
const nodeName = ({ node_names: names = {} }, id) => (Object.hasOwn(names, id) ? names[id] : undefined);

/** A record's fields, with names for the ids of nodes. A node's own record keeps its `id`. @param {Api.OpenTreeNode} node */
function fieldPairs(node) {
  const fields = Object.entries(node.fields ?? {}).map(([key, value]) => {
    if (key === "id" || typeof value !== "string") return [key, value];
    // The owner of an exclusive queue only begins with the id of its node.
    return [key, value.replace(/^\d+/, (id) => nodeName(node, id) ?? id)];
  });
  return pairs(Object.fromEntries(fields));
}

/** A name that is not UTF-8 keeps its escapes. @param {string} step */
function stepLabel(step) {
  try {
    return decodeURIComponent(step);
  } catch {
    return step;
  }
}

/** A slash within a name is escaped, so each one in a path ends an ancestor. @param {Api.OpenTreeNode} node */
function breadcrumbs(node) {
  const steps = node.path.split("/").filter(Boolean);
  const links = steps.map((step, depth) => [
    " › ",
    pathLink(nodeName(node, step) ?? stepLabel(step), `/${steps.slice(0, depth + 1).join("/")}`),
  ]);
  return html`<p role="group" aria-label="Path">${pathLink("root", "/")}${links}</p>`;
}

/** The rows of a tree node's children, each followed by those unfolded below it. @type {(parent: Api.OpenTreeNode, depth: number) => Promise<Row[]>} */
const loadRows = async (parent, depth) => {
  const branches = parent.children.map(async (child) => {
    const step = child.path.slice(child.path.lastIndexOf("/") + 1);
    const row = { ...child, name: nodeName(parent, step) ?? child.name, depth };
    if (!unfolded.has(child.path)) return [row];
    try {
      /** @type {Api.OpenTreeNode} */
      const opened = await get("metadata", { path: child.path, limit: PAGE_SIZE });
      return [{ ...row, opened }, ...(await loadRows(opened, depth + 1))];
    } catch (error) {
      // The child was deleted after its parent was read.
      if (ApiError.is(error, 404)) return [];
      throw error;
    }
  });
  return (await Promise.all(branches)).flat();
};

/** @param {Row} row */
function nameCell({ name, path, record, child_list_length: children, depth, opened }) {
  const label = name || "(empty name)";
  const toggle = () => {
    if (!unfolded.delete(path)) unfolded.add(path);
    refresh();
  };
  const rest = pathLink(`The first ${PAGE_SIZE} of ${count(children)} children follow. Browse all`, path);
  return html`<div class="tree-row">
    ${Array.from({ length: depth }, () => html`<span></span>`)}
    <button aria-label="Unfold ${label}" aria-expanded=${Boolean(opened)} ?disabled=${!children && !record} @click=${toggle}></button>
    <div>
      ${pathLink(label, path)}${note(record)}${opened && fieldPairs(opened)}
      ${when(opened?.has_more, note(rest))}
    </div>
  </div>`;
}

/** @type {Column<Row>[]} */
const CHILD_COLUMNS = [
  { title: "Name", cell: nameCell },
  numberColumn("Children", "child_list_length"),
  numberColumn("Version", "payload_version"),
  wide(numberColumn("Child list version", "child_list_version")),
  wide(numberColumn("Changed at revision", "mod_revision", String)),
  wide(numberColumn("Payload", "payload_bytes", bytes)),
];

/** @param {Api.OpenTreeNode} node */
function payloadCard(node) {
  const { record, fields, payload_bytes } = node;
  if (payload_bytes === null) return null;
  const body = fields
    ? fieldPairs(node)
    : note("It has no named fields. Its bytes are not shown: they may be a message.");
  return card("Payload", body, record && badge(record), badge(bytes(payload_bytes)));
}

/** @type {Page} */
export const metadataPage = async () => {
  const offset = Math.max(parseInt(query().get("offset") ?? "") || 0, 0);
  const path = query().get("path") ?? START;
  /** @type {Api.OpenTreeNode} */
  const node = await get("metadata", { path, name: query().get("filter") ?? "", offset, limit: PAGE_SIZE });

  const versions = facts({
    "Payload version": count(node.payload_version),
    "Child list version": count(node.child_list_version),
    "Created at revision": node.create_revision,
    "Changed at revision": node.mod_revision,
  });
  const pager = html`<div class="row">
    ${pageButton("Previous", offset, { offset: String(Math.max(offset - PAGE_SIZE, 0)) })}
    ${pageButton("Next", node.has_more, { offset: String(offset + PAGE_SIZE) })}
  </div>`;
  const rows = await loadRows(node, 0);
  const children = [plainTable("children", rows, CHILD_COLUMNS), when(offset || node.has_more, pager)];

  return [
    heading("Metadata", `The tree on ${node.node} at revision ${node.revision}, read-only and without secrets`),
    breadcrumbs(node),
    sideBySide(payloadCard(node), card("Versions", versions)),
    when(node.child_list_length, card("Children", children, queryBox("Filter children", "filter", "offset"))),
  ];
};
