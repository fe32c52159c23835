// Changes a queue's arguments, and shows the sets that it had before.

import { patch, path, remove } from "../api.js";
import { confirmButton, openForm } from "../components/dialog.js";
import { note, notice, pairs, when } from "../components/display.js";
import { checkbox } from "../components/fields.js";
import { TableEditor } from "../components/table-editor.js";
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

/** The form has no `--force`: it asks instead. @type {(tone: import("../components/display.js").Tone, lines: string[]) => View} */
const summaryNotice = (tone, lines) => notice(tone, lines.join("\n").replace(", so it needs --force", ""));

/** @param {Api.Queue} queue */
export function changeArguments({ vhost, name, type, arguments: declared }) {
  let current = Object.fromEntries(Object.entries(declared).filter(([key]) => key !== "x-queue-type"));
  const editor = new TableEditor("Arguments", current, settingHelp);
  /** @type {(query: string, wanted: Api.Table) => Promise<Api.ArgumentsOutcome>} */
  const send = (query, wanted) => patch(path`queues/${vhost}/${name}/arguments` + query, difference(current, wanted));

  openForm({
    title: `Change the arguments of ${name}`,
    verb: "Change",
    fields: () => [
      note("Messages, bindings and consumers stay. Programs can still declare the previous arguments."),
      editor.view(shortcuts(type)),
      checkbox("dryRun", "Only show the effect (dry run)"),
    ],
    assess: async ({ dryRun }) => {
      const plan = dryRun ? null : await send("?dry_run=true", editor.value());
      if (!plan?.needs_force) return { view: null };
      const { dropped, endangered } = plan.impact;
      const risks = [dropped === null ? "unknown loss" : "loss"];
      // The last line says that a dry run has changed nothing.
      const view = summaryNotice("bad", plan.summary.slice(0, -1));
      return { view, loss: (dropped ?? 0) + endangered, risks, consent: "?force=true" };
    },
    submit: async ({ dryRun }, _, effect) => {
      const wanted = editor.value();
      const outcome = await send(dryRun ? "?dry_run=true" : (effect?.consent ?? ""), wanted);
      if (!dryRun) current = wanted;
      return summaryNotice(outcome.needs_force ? "warn" : "good", outcome.summary);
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
