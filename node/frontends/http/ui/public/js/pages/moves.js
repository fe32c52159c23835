// The progress of a rebalance of replicas or of a decommission.

import { remove } from "../api.js";
import { numberColumn, textColumn, VHOST } from "../components/columns.js";
import { confirmButton } from "../components/dialog.js";
import { bar, card, note, notice, when } from "../components/display.js";
import { table } from "../components/table.js";
import { bytes, count } from "../format.js";
import { hasRole } from "../session.js";

/** @type {Column<Api.Move>[]} */
const COLUMNS = [
  textColumn("Queue", "name"),
  VHOST,
  textColumn("From", "from"),
  textColumn("To", "to"),
  numberColumn("Size", "bytes", bytes),
  textColumn("Stage", "stage"),
];

/** @param {Api.Relocation} relocation */
export const isActive = ({ state }) => ["moving", "draining", "removing"].includes(state);

/** @param {Api.Relocation} relocation */
export function movesCard(relocation) {
  const { node, state, done, total, bytes_left, waiting, moves } = relocation;
  const cancel = confirmButton("Stop", "moving replicas", "Finished moves stay, and unfinished ones are undone.", () =>
    remove("moves"),
  );
  return when(
    isActive(relocation) || moves.length,
    card(node ? `Decommission of ${node}` : "Rebalance", [
      bar("Moves", done, total),
      note(`${state}: ${count(done)} of ${count(total)} moves done, ${bytes(bytes_left)} to go`),
      when(waiting, notice("warn", `Waiting: ${waiting}`)),
      table("moves", moves, COLUMNS),
      when(isActive(relocation) && hasRole("administrator"), cancel),
    ]),
  );
}
