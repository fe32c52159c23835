// Policies and operator policies.

import { create, get, path, put, remove, scoped } from "../api.js";
import { actionsColumn, numberColumn, pairsColumn, textColumn, VHOST } from "../components/columns.js";
import { openForm } from "../components/dialog.js";
import { button, card, code, heading, when } from "../components/display.js";
import { formValues, inline, input, nameField, select, vhostField } from "../components/fields.js";
import { LossGuard } from "../components/force.js";
import { TableEditor } from "../components/table-editor.js";
import { table } from "../components/table.js";
import { hasRole } from "../session.js";
import { html } from "../vendor.js";
import { changeList, loadChanges, loadDeletion, NOT_DELETED, NOT_SAVED, warningOf } from "./policy-changes.js";
import { loadMatches, PolicyPreview } from "./policy-preview.js";
import { OPERATOR_POLICY_KEYS, POLICY_KEYS } from "./queue-settings.js";
import { settingHelp } from "./setting-help.js";

/** @typedef {{title: string, noun: string, collection: string, writer: Role, targets: string[], keys: Record<string, string>}} Kind */

const QUEUE_TARGETS = ["queues", "classic_queues", "quorum_queues", "streams"];

/** @type {Kind[]} */
const KINDS = [
  {
    title: "User policies",
    noun: "policy",
    collection: "policies",
    writer: "policymaker",
    targets: ["all", "exchanges", ...QUEUE_TARGETS],
    keys: POLICY_KEYS,
  },
  {
    title: "Operator policies",
    noun: "operator policy",
    collection: "operator-policies",
    writer: "administrator",
    targets: QUEUE_TARGETS,
    keys: OPERATOR_POLICY_KEYS,
  },
];

/** @type {(values: Record<string, string>, definition: Api.Table) => object} */
const policyBody = ({ pattern, applyTo, priority }, definition) => ({
  pattern,
  "apply-to": applyTo,
  priority: Number(priority),
  definition,
});

/** Null while it is empty or half typed. @param {TableEditor} editor */
function completeDefinition(editor) {
  try {
    return editor.keys().length ? editor.value() : null;
  } catch {
    return null;
  }
}

/** @type {(kind: Kind, policy?: Api.Policy) => void} */
const edit = (kind, policy) => {
  const editor = new TableEditor("Definition", policy?.definition, settingHelp);
  const preview = new PolicyPreview("Matches", "What the pattern matches appears here.");
  const changes = new PolicyPreview("Changes", "What would change appears here once the form is complete.");
  /** The draft whose losses the user has been warned of. */
  let warnedOf = "";
  const guard = new LossGuard();
  const target = policy?.["apply-to"] ?? kind.targets[0];
  const form = openForm({
    title: `${policy ? "Edit" : "Add"} ${kind.noun}`,
    verb: "Save",
    fields: () => [
      inline(nameField(policy?.name), vhostField(policy?.vhost)),
      input("pattern", "Pattern", {
        value: policy?.pattern,
        required: !policy,
        hint: "A regular expression that names must match.",
      }),
      preview.element,
      inline(
        select("applyTo", "Apply to", [...new Set([...kind.targets, target])], target),
        input("priority", "Priority", { type: "number", value: policy?.priority ?? 0 }),
      ),
      editor.view(kind.keys),
      changes.element,
    ],
    submit: async (values) => {
      const resource = path`${kind.collection}/${values.vhost}/${values.name}`;
      const body = policyBody(values, editor.value());
      const draft = JSON.stringify([resource, body]);
      // Request the preview again, because the user may press Enter before the first one has arrived.
      const accept = () => guard.accept(draft);
      const warning = draft !== warnedOf && (await warningOf(loadChanges(resource, body), NOT_SAVED, accept));
      if (!warning) return guard.submit(draft, NOT_SAVED, (query) => (policy ? put : create)(resource + query, body));
      warnedOf = draft;
      return warning;
    },
  });
  const updatePreview = () => {
    const { vhost, name, pattern, applyTo, priority } = formValues(form);
    const definition = Object.fromEntries(editor.keys().map((key) => [key, true]));
    const operator = kind.collection === "operator-policies";
    const draft = { name, pattern, "apply-to": applyTo, priority: Number(priority), definition, operator };
    preview.update(vhost, pattern || policy ? draft : null, loadMatches);

    const values = completeDefinition(editor);
    changes.update(
      path`${kind.collection}/${vhost}/${name}`,
      name && (pattern || policy) && values ? policyBody(formValues(form), values) : null,
      (resource, body) => loadChanges(resource, body).then(changeList),
    );
  };
  // Clicks add and remove keys.
  for (const event of ["input", "click"]) form.addEventListener(event, updatePreview);
  updatePreview();
};

/** @type {(kind: Kind, policy: Api.Policy) => void} */
const confirmDeletion = (kind, { vhost, name }) => {
  const resource = path`${kind.collection}/${vhost}/${name}`;
  const changes = new PolicyPreview("Changes", "");
  let isWarned = false;
  const guard = new LossGuard();
  openForm({
    title: `Delete ${name}`,
    verb: "Delete",
    danger: true,
    fields: () => [html`<p>The next matching policy, if any, applies at once.</p>`, changes.element],
    submit: async () => {
      // Request the preview again, because the user may press Enter before the first one has arrived.
      const warning = !isWarned && (await warningOf(loadDeletion(resource), NOT_DELETED, () => guard.accept(resource)));
      if (!warning) return guard.submit(resource, NOT_DELETED, (query) => remove(resource + query));
      isWarned = true;
      return warning;
    },
  });
  changes.update(resource, {}, () => loadDeletion(resource).then(changeList));
};

/** @type {(kind: Kind) => Column<Api.Policy>[]} */
const columns = (kind) => [
  textColumn("Name", "name"),
  VHOST,
  { title: "Pattern", key: "pattern", cell: ({ pattern }) => code(pattern) },
  textColumn("Applies to", "apply-to"),
  pairsColumn("Definition", "definition"),
  numberColumn("Priority", "priority"),
  actionsColumn((policy) =>
    when(hasRole(kind.writer), [
      button("Edit", () => edit(kind, policy)),
      button("Delete", () => confirmDeletion(kind, policy), "danger"),
    ]),
  ),
];

/** @param {Kind} kind */
async function policiesCard(kind) {
  /** @type {Api.Policy[]} */
  const policies = await get(scoped(kind.collection));
  return card(
    kind.title,
    table(kind.title.toLowerCase(), policies, columns(kind)),
    when(
      hasRole(kind.writer),
      button(`Add ${kind.noun}`, () => edit(kind)),
    ),
  );
}

/** @type {Page} */
export const policiesPage = async () => [
  heading("Policies", "Of each kind, only the matching policy with the highest priority applies"),
  await Promise.all(KINDS.map(policiesCard)),
];
