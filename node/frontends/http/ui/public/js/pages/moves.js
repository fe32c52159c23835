// The progress of a rebalance of replicas or of a decommission.

import { get, remove } from "../api.js";
import { numberColumn, textColumn, VHOST } from "../components/columns.js";
import { confirmButton } from "../components/dialog.js";
import { bar, button, card, note, notice, when } from "../components/display.js";
import { table } from "../components/table.js";
import { bytes, count } from "../format.js";
import { hasRole } from "../session.js";
import { refresh } from "../state.js";
import { html } from "../vendor.js";

/** @type {Column<Api.Move>[]} */
export const MOVE_COLUMNS = [
  textColumn("Queue", "name"),
  VHOST,
  textColumn("From", "from"),
  { title: "To", key: "to", cell: ({ to }) => to ?? "not replaced" },
  numberColumn("Size", "bytes", bytes),
];

/**
 * The relocation that this tab started or saw running. The cluster remembers its latest one for good, so only this
 * one's outcome is shown.
 * @type {Api.RelocationStart | null}
 */
let followed = null;

/** @returns {Promise<Api.Relocation>} */
export function loadRelocation() {
  return get("moves");
}

/** @param {Api.RelocationStart} relocation */
export function follow(relocation) {
  followed = relocation;
}

function dismiss() {
  followed = null;
  refresh();
}

/** @param {Api.Relocation} relocation */
export const isActive = ({ state }) => ["moving", "draining", "removing"].includes(state);

/** @param {number} moves */
export const countMoves = (moves) => (moves === 1 ? "1 move" : `${count(moves)} moves`);

/** What a relocation deletes or leaves out. @param {string[]} warnings */
export const warningsNotice = (warnings = []) =>
  when(warnings.length, html`<div class="warnings">${notice("warn", warnings.join("\n"))}</div>`);

/** @param {Api.Relocation} relocation */
function progress({ state, nodes, done, total, bytes_left }) {
  if (state === "done") return notice("good", `Done after ${countMoves(total)}.`);
  if (state === "cancelled") return notice("", "Stopped. Replicas that were already copied stay on their new nodes.");

  const leaving = nodes.length === 1 ? "the node" : "the nodes";
  const step =
    state === "moving"
      ? `${count(done)} of ${countMoves(total)} done, ${bytes(bytes_left)} to go`
      : `All moves are done; ${state} ${leaving}`;
  return [bar("Moves", done, total), note(step)];
}

/** @param {Api.Relocation} relocation */
export function movesCard(relocation) {
  const { id, nodes, waiting, moves } = relocation;
  // Moves are still being undone for a while after a cancellation.
  const isBusy = isActive(relocation) || moves.length > 0;
  if (isBusy && followed?.id !== id) follow({ id });
  if (followed?.id !== id) return null;

  const cancel = confirmButton("Stop", "moving replicas", "Finished moves stay, and unfinished ones are undone.", () =>
    remove("moves"),
  );
  return card(
    nodes.length ? `Decommission of ${nodes.join(", ")}` : "Rebalance",
    [
      progress(relocation),
      when(waiting, notice("warn", `Waiting: ${waiting}`)),
      when(relocation.state !== "cancelled", warningsNotice(followed.warnings)),
      when(moves.length, table("moves", moves, [...MOVE_COLUMNS, textColumn("Stage", "stage")])),
    ],
    when(isActive(relocation) && hasRole("administrator"), cancel),
    when(!isBusy, button("Dismiss", dismiss)),
  );
}
