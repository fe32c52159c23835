// Policies and operator policies.

import { get, path, put, remove, requireAbsent, requirePresent, scoped } from "../api.js";
import { actionsColumn, numberColumn, pairsColumn, textColumn, VHOST } from "../components/columns.js";
import { editButton, openForm } from "../components/dialog.js";
import { button, card, code, heading, when } from "../components/display.js";
import { formValues, inline, input, nameField, select, vhostField } from "../components/fields.js";
import { TableEditor } from "../components/table-editor.js";
import { table } from "../components/table.js";
import { hasRole } from "../session.js";
import { html } from "../vendor.js";
import { changeList, effectOf, loadChanges, loadDeletion } from "./policy-changes.js";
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
  /** @param {Record<string, string>} values */
  const resourceOf = ({ vhost, name }) => path`${kind.collection}/${vhost}/${name}`;
  /** The plan for a name that is taken would be that of replacing its policy. @type {typeof loadChanges} */
  const plan = async (resource, body) => {
    await (policy ? requirePresent : requireAbsent)(resource);
    return loadChanges(resource, body);
  };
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
    assess: async (values) => {
      const page = await plan(resourceOf(values), policyBody(values, editor.value()));
      changes.show(changeList(page));
      return effectOf(page);
    },
    submit: async (values, _, effect) => {
      const body = policyBody(values, editor.value());
      if (!policy) await requireAbsent(resourceOf(values));
      await put(resourceOf(values) + (effect?.consent ?? ""), body);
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
      resourceOf({ vhost, name }),
      name && (pattern || policy) && values ? policyBody(formValues(form), values) : null,
      (resource, body) => plan(resource, body).then(changeList),
    );
  };
  form.addEventListener("input", updatePreview);
  updatePreview();
};

/** @type {(kind: Kind, policy: Api.Policy) => void} */
const confirmDeletion = (kind, { vhost, name }) => {
  const resource = path`${kind.collection}/${vhost}/${name}`;
  const assess = async () => {
    const page = await loadDeletion(resource);
    const effect = effectOf(page);
    const list = html`<section class="matches" aria-label="Changes">${changeList(page)}</section>`;
    return { ...effect, view: [list, effect.view] };
  };
  openForm({
    title: `Delete ${name}`,
    verb: "Delete",
    danger: true,
    fields: () => html`<p>The next matching policy, if any, applies at once.</p>`,
    preview: assess(),
    assess,
    submit: (_values, _form, effect) => remove(resource + (effect?.consent ?? "")),
  });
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
      editButton(
        "Edit",
        () => get(path`${kind.collection}/${policy.vhost}/${policy.name}`),
        (/** @type {Api.Policy} */ present) => edit(kind, present),
      ),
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
