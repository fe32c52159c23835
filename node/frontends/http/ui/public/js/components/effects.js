// What an action would do, and whether a user who has seen an earlier assessment has agreed to it.

import { ApiError } from "../api.js";
import { errorText } from "../format.js";
import { notice } from "./display.js";

/** The depth of a busy queue is never the same twice, so a loss may exceed what was shown by a share and a few more. */
const TOLERATED_FACTOR = 1.25;
const TOLERATED_EXTRA = 10;

/** Whether an action would now lose much more than was shown. @type {(now: Effect, shown: Effect | null) => boolean} */
export const exceeds = ({ loss = 0, risks = [] }, shown) => {
  // Whoever was told that nothing is lost has agreed to no loss.
  const tolerated = shown?.loss ? shown.loss * TOLERATED_FACTOR + TOLERATED_EXTRA : 0;
  const known = new Set(shown?.risks);
  return loss > tolerated || risks.some((risk) => !known.has(risk));
};

/**
 * Turns an assessment that got no answer into a risk, so that the action stays possible in an outage. A refusal is
 * thrown on.
 * @param {unknown} error
 * @returns {Effect}
 */
export function unknownEffect(error) {
  const isUnanswered = error instanceof ApiError ? error.status >= 500 : error instanceof Error && error.cause;
  if (!isUnanswered) throw error;
  return { view: notice("bad", `Could not check what this would do: ${errorText(error)}`), risks: ["unchecked"] };
}
