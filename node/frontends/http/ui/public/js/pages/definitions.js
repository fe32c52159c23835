// Export and import of definitions. Files pass through unparsed, so 64-bit integers stay exact.

import { download, path, request } from "../api.js";
import { openForm } from "../components/dialog.js";
import { note, notice, when } from "../components/display.js";
import { input, select } from "../components/fields.js";
import { count, counted } from "../format.js";
import { invalidateSession, session } from "../session.js";
import { riskOf } from "./policy-changes.js";

/** A file can have a problem in each of many thousands of objects. */
const LINES_SHOWN = 20;

const scopeField = () => select("vhost", "Virtual host", [["", "The whole cluster"], ...session.vhosts], "");

/** @param {string} vhost */
const definitionsPath = (vhost) => (vhost ? path`definitions/${vhost}` : "definitions");

export function exportDefinitions() {
  openForm({
    title: "Export definitions",
    verb: "Download",
    fields: () => [
      scopeField(),
      note("The file has no messages. It may contain password hashes and the credentials of shovels."),
    ],
    submit: ({ vhost }) => download(definitionsPath(vhost), "definitions.json"),
  });
}

/** @type {(tone: import("../components/display.js").Tone, title: string, lines: string[]) => View} */
const listNotice = (tone, title, lines) => {
  const more = lines.length > LINES_SHOWN ? [`and ${count(lines.length - LINES_SHOWN)} more`] : [];
  return when(lines.length, notice(tone, [title, ...lines.slice(0, LINES_SHOWN), ...more].join("\n")));
};

/** @param {Api.ImportPlan} plan A dry run with `force`, which is refused only if a queue is protected. @returns {Effect} */
function effectOf({ queues, dropped_total: dropped, endangered_total: endangered, skipped, needs_force, refusal }) {
  if (refusal) throw new Error(refusal);
  if (!needs_force) return { view: null };

  const atRisk = queues.filter(({ warning }) => warning);
  const losses = atRisk.map(({ vhost, name, warning }) => `${name} in ${vhost}: ${warning}`);
  return {
    view: [
      listNotice("bad", `The policies in this file put ${counted(atRisk.length, "object")} at risk:`, losses),
      listNotice("warn", `The import would skip ${counted(skipped.length, "object")}:`, skipped),
    ],
    loss: dropped + endangered,
    risks: [...atRisk.map((queue) => queue.vhost + riskOf(queue)), ...skipped],
    // Whoever has seen only skipped objects has agreed to no loss.
    consent: atRisk.length ? "&force=true" : "&allow_skips=true",
  };
}

/** @type {(form: HTMLFormElement, query: string) => Promise<any>} */
const upload = async (form, query) => {
  const body = new FormData(form);
  const resource = definitionsPath(String(body.get("vhost")));
  body.delete("vhost");
  return (await request(`${resource}?${query}`, { method: "POST", body })).json();
};

export function importDefinitions() {
  const hint =
    "Users, permissions, policies and parameters of the same name are overwritten. " +
    "Existing queues and exchanges stay as they are, even if the file describes them differently.";
  openForm({
    title: "Import definitions",
    verb: "Import",
    fields: () => [scopeField(), input("file", "File", { type: "file", required: true, hint })],
    assess: async (_, form) => effectOf(await upload(form, "dry_run=true&force=true")),
    submit: async (_, form, effect) => {
      /** @type {{objects: number, notices: string[]}} */
      const { objects, notices } = await upload(form, `summary=true${effect?.consent ?? ""}`).finally(invalidateSession);
      // A second click must not import the file again.
      form.reset();
      return listNotice("warn", `Imported ${counted(objects, "object")}, with these exceptions:`, notices);
    },
  });
}
