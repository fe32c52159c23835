// Progress of the online migration from the legacy metadata store.

import { get, put } from "../api.js";
import { openForm } from "../components/dialog.js";
import {
  bar,
  button,
  card,
  empty,
  heading,
  note,
  notice,
  panel,
  stateBadge,
  stats,
  when,
} from "../components/display.js";
import { count, duration, errorText, words } from "../format.js";
import { hasRole } from "../session.js";
import { refresh } from "../state.js";
import { html } from "../vendor.js";

const PHASES = {
  check: "Compare the nodes' tables",
  claim: "Record the attempt",
  copy: "Stage all rows",
  catch_up: "Stage recent changes",
  freeze: "Pause metadata writes",
  switch: "Verify and commit",
};

/** Why the request from this page failed. A refused attempt may leave no trace in the status. */
let requestError = "";

function start() {
  openForm({
    title: "Start migration",
    verb: "Start",
    outcome: "requested",
    fields: () => "All nodes must be running. Clients stay connected. You cannot return to the legacy store.",
    submit: async () => {
      requestError = "";
      // The reply comes when the migration ends; the page shows its progress meanwhile.
      put("feature-flags/khepri_db/enable", {})
        .catch((error) => (requestError = errorText(error)))
        .finally(refresh);
    },
  });
}

/** @param {string} phase */
function steps(phase) {
  const current = phase === "finished" ? Infinity : Object.keys(PHASES).indexOf(phase);
  const items = Object.entries(PHASES).map(([name, text], index) => {
    const tone = index === current ? "warn" : when(index < current, "good");
    return html`<li class=${tone} aria-current=${index === current}>${words(name)}${note(text)}</li>`;
  });
  return html`<ol class="steps">
    ${items}
  </ol>`;
}

/** @param {Api.Migration} status */
const progress = (status) => [
  card(
    "Progress",
    [
      steps(status.phase),
      when(
        status.rows_total && status.phase in PHASES,
        bar("Rows copied", status.rows_copied ?? 0, status.rows_total ?? 0),
      ),
    ],
    stateBadge(status.phase),
  ),
  when(
    status.coordinator,
    stats({
      "Rows copied": [count(status.rows_copied), note(`of ${count(status.rows_total)}`)],
      Elapsed: duration(status.elapsed_ms),
      Remaining: duration(status.remaining_ms),
      "Writes paused": duration(status.frozen_ms),
      Coordinator: status.coordinator,
    }),
  ),
];

/** @type {Page} */
export const migrationPage = async () => {
  /** @type {Api.Migration} */
  const status = await get("migration");
  const pending = status.store === "legacy" && !(status.phase in PHASES);
  const error = requestError || status.error;
  return [
    heading(
      "Migration",
      "From the legacy metadata store to Raft, with clients connected",
      when(pending && hasRole("administrator"), button("Start migration", start, "primary")),
    ),
    when(pending && error, notice("bad", error)),
    status.phase === "not_needed" ? panel(empty("This cluster already uses the Raft store.")) : progress(status),
  ];
};
