// Changes a queue's arguments, and shows the sets that it had before.

import { patch, path, remove } from "../api.js";
import { confirmButton, openForm } from "../components/dialog.js";
import { note, notice, pairs, when } from "../components/display.js";
import { checkbox } from "../components/fields.js";
import { TableEditor } from "../components/table-editor.js";
import { html } from "../vendor.js";
import { POLICY_KEYS, queueArguments } from "./queue-settings.js";
import { settingHelp } from "./setting-help.js";

const INITIAL_PLACEMENT = ["x-queue-leader-locator", "x-initial-cluster-size"];

/** The arguments to offer: those whose settings a policy can change in a running queue. @param {string} type */
const shortcuts = (type) =>
  Object.fromEntries(
    Object.entries(queueArguments(type)).filter(
      ([key]) => key.replace(/^x-/, "") in POLICY_KEYS && !INITIAL_PLACEMENT.includes(key),
    ),
  );

/** Only edits are sent, so that the form undoes nobody else's change. @type {(from: Api.Table, to: Api.Table) => Api.Table} */
const difference = (from, to) =>
  Object.fromEntries(
    Object.keys({ ...from, ...to })
      .filter((key) => JSON.stringify(from[key]) !== JSON.stringify(to[key]))
      .map((key) => [key, to[key] ?? null]),
  );

/** @param {Api.Queue} queue */
export function changeArguments({ vhost, name, type, arguments: declared }) {
  let current = Object.fromEntries(Object.entries(declared).filter(([key]) => key !== "x-queue-type"));
  const editor = new TableEditor("Arguments", current, settingHelp);
  openForm({
    title: `Change the arguments of ${name}`,
    verb: "Change",
    fields: () => [
      note("Messages, bindings and consumers stay. Programs can still declare the previous arguments."),
      editor.view(shortcuts(type)),
      checkbox("dryRun", "Only show the effect (dry run)"),
      checkbox("force", "Force a change that removes messages, hastens expiry or ends atomic commits"),
    ],
    submit: async ({ dryRun, force }, form) => {
      // Clear the checkbox, so that forcing one change does not also force the next edit.
      const forceBox = /** @type {HTMLInputElement} */ (form.elements.namedItem("force"));
      forceBox.checked = false;

      const wanted = editor.value();
      const resource = `${path`queues/${vhost}/${name}/arguments`}?dry_run=${Boolean(dryRun)}&force=${Boolean(force)}`;
      /** @type {{summary: string[], needs_force: boolean}} */
      const outcome = await patch(resource, difference(current, wanted));
      if (!dryRun) current = wanted;
      return notice(outcome.needs_force ? "warn" : "good", ...outcome.summary.map((line) => html`${line}<br />`));
    },
  });
}

/** @param {Api.Queue} queue */
export function formerArguments({ vhost, name, former_arguments: sets = [] }) {
  const effect = "Programs that still declare the queue with one of these sets will fail.";
  const forget = () => remove(path`queues/${vhost}/${name}/former-arguments`);
  return when(sets.length, [
    sets.map((set, index) => [note(`Set ${index + 1}`), Object.keys(set).length ? pairs(set) : note("No arguments")]),
    confirmButton("Forget", `the previous arguments of ${name}`, effect, forget, "danger"),
  ]);
}
