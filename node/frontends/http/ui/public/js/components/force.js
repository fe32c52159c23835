// Lets a form force a change that loses messages, but only once it has shown the loss.

import { ApiError } from "../api.js";
import { notice } from "./display.js";

export class LossGuard {
  /** The draft whose losses the form has shown. @type {unknown} */
  #shown;

  /** Lets the next submission of this draft force the change. @param {unknown} draft */
  accept(draft) {
    this.#shown = draft;
  }

  /**
   * Sends the change. If the node refuses it unless it is forced, returns the reason for the form to show.
   * @param {unknown} draft Identifies all that the form would send.
   * @param {string} advice Follows the reason.
   * @param {(query: string) => Promise<unknown>} send
   * @returns {Promise<View>}
   */
  async submit(draft, advice, send) {
    try {
      await send(draft === this.#shown ? "?force=true" : "");
      return null;
    } catch (error) {
      if (!(error instanceof ApiError && error.needsForce)) throw error;
      this.accept(draft);
      // The first and the last line are for the command line.
      return notice("bad", [...error.message.split("\n").slice(1, -1).map((line) => line.trim()), advice].join("\n"));
    }
  }
}
