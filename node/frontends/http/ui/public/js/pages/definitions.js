// Export and import of definitions. Files pass through unparsed, so 64-bit integers stay exact.

import { download, path, request } from "../api.js";
import { openForm } from "../components/dialog.js";
import { note } from "../components/display.js";
import { input, select } from "../components/fields.js";
import { LossGuard } from "../components/force.js";
import { invalidateSession, session } from "../session.js";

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

export function importDefinitions() {
  const hint = "Users, permissions, policies and parameters of the same name are overwritten.";
  const guard = new LossGuard();
  openForm({
    title: "Import definitions",
    verb: "Import",
    fields: () => [scopeField(), input("file", "File", { type: "file", required: true, hint })],
    submit: async ({ vhost }, form) => {
      const body = new FormData(form);
      body.delete("vhost");
      const draft = JSON.stringify([vhost, await /** @type {File} */ (body.get("file")).text()]);
      return guard.submit(draft, "Nothing was imported. Import again to go ahead.", (query) =>
        request(definitionsPath(vhost) + query, { method: "POST", body }).finally(invalidateSession),
      );
    },
  });
}
