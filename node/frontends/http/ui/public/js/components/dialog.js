// Modal dialogs. They are outside the page, so a refresh never disturbs a form.

import { ApiError, remove } from "../api.js";
import { errorText } from "../format.js";
import { currentPath, navigate, refresh } from "../state.js";
import { html, render } from "../vendor.js";
import { button, note, notice, when } from "./display.js";
import { exceeds, unknownEffect } from "./effects.js";
import { formValues } from "./fields.js";

const TOAST_MS = 5000;
/** A form cannot be submitted for this long after it has shown something new, so a second tap or Enter passes nothing. */
const HOLD_MS = 500;

/**
 * @typedef {object} Form
 * @property {string} title
 * @property {string} verb The submit button's label.
 * @property {(values: Record<string, string>) => View} fields Called again when a value changes.
 * @property {(values: Record<string, string>, form: HTMLFormElement, effect: Effect | null) => Promise<View | void>} submit
 *   A result is shown below the form. Without one, the dialog closes. `effect` is what `assess` has just returned.
 * @property {(values: Record<string, string>, form: HTMLFormElement) => Promise<Effect>} [assess]
 *   Called before each submission. If the effect exceeds the one on display, it is shown and nothing is submitted.
 * @property {Promise<Effect>} [preview] The effect to show from the start. It stays while the fields are edited.
 * @property {boolean} [danger]
 * @property {boolean} [readOnly] Submitting changes nothing, so it may be repeated at once.
 * @property {string | null} [outcome] What the toast says after the dialog has closed, if not "done". Null for no toast.
 */

/** @param {string} text */
export function toast(text) {
  const element = Object.assign(document.createElement("p"), { textContent: text });
  document.getElementById("toasts")?.append(element);
  setTimeout(() => element.remove(), TOAST_MS);
}

/** Drops the rest of a double click that opened a dialog or submitted it, and a held Enter. @param {HTMLDialogElement} dialog */
function ignoreRepeats(dialog) {
  let hasBeenClicked = false;
  /** @param {MouseEvent} event */
  const clicked = (event) => {
    hasBeenClicked ||= event.detail === 1;
    const submits = event.target instanceof HTMLButtonElement && event.target.type === "submit";
    if (event.detail < 2 || (hasBeenClicked && !submits)) return;
    event.preventDefault();
    event.stopPropagation();
  };
  dialog.addEventListener("click", clicked, { capture: true });
  dialog.addEventListener("keydown", (event) => {
    if (event.repeat && event.key === "Enter" && !(event.target instanceof HTMLTextAreaElement)) event.preventDefault();
  });
}

/** An empty dialog that removes itself when it is closed. @param {string} label */
export function createDialog(label) {
  const dialog = Object.assign(document.createElement("dialog"), { ariaLabel: label });
  dialog.addEventListener("close", () => dialog.remove());
  ignoreRepeats(dialog);
  return document.body.appendChild(dialog);
}

export function closeDialogs() {
  for (const dialog of document.querySelectorAll("dialog")) dialog.close();
}

class FormDialog {
  #options;
  #dialog;
  /** The effect on display. @type {Effect | null} */
  #effect = null;
  /** @type {View} */
  #result;
  #isBusy = false;
  /** The timer that ends the hold, or 0. */
  #hold = 0;
  /** Counts the edits, so that an assessment of earlier values is not taken for one of the present values. */
  #edits = 0;

  /** @param {Form} options */
  constructor(options) {
    this.#options = options;
    this.#dialog = createDialog(options.title);
    this.form = this.#dialog.appendChild(Object.assign(document.createElement("form"), { className: "stack" }));
    this.form.addEventListener("input", () => this.#edited());
    this.form.addEventListener("submit", (event) => {
      event.preventDefault();
      if (!this.#isBusy && !this.#hold) this.#submit();
    });

    if (options.preview) this.#showPreview(options.preview);
    // The first drawing creates the controls, and the second gives `fields` their initial values.
    this.#draw();
    this.#present();
    this.#dialog.showModal();
  }

  #draw() {
    const { title, verb, fields, danger, preview } = this.#options;
    const effect = this.#effect ? this.#effect.view : when(preview && this.#isBusy, note("Checking…"));
    render(
      html`<h2>${title}</h2>
        ${fields(formValues(this.form))} ${effect}
        <footer class="row">
          ${button(this.#result && !this.#effect ? "Close" : "Cancel", () => this.#dialog.close())}
          <button class="primary ${when(danger, "danger")}" ?disabled=${this.#isBusy || this.#hold}>${verb}</button>
        </footer>
        ${this.#result}`,
      this.form,
    );
  }

  /** Draws something that the user has to see before the next submission. */
  #present() {
    clearTimeout(this.#hold);
    if (!this.#options.readOnly) this.#hold = setTimeout(() => this.#release(), HOLD_MS);
    this.#draw();
  }

  #release() {
    clearTimeout(this.#hold);
    this.#hold = 0;
    this.#draw();
  }

  #edited() {
    this.#edits += 1;
    if (this.#effect && !this.#options.preview) this.#effect = this.#result = null;
    // Whoever edits the form has seen it.
    this.#release();
  }

  /** @param {Promise<Effect>} preview */
  async #showPreview(preview) {
    this.#isBusy = true;
    try {
      this.#effect = await preview.catch(unknownEffect);
    } catch (error) {
      this.#result = notice("bad", errorText(error));
    }
    this.#isBusy = false;
    this.#present();
  }

  async #submit() {
    const { title, outcome = "done" } = this.#options;
    this.#isBusy = true;
    this.#result = null;
    this.#draw();
    try {
      this.#result = (await this.#assessAndAct()) ?? null;
    } catch (error) {
      this.#result = notice("bad", errorText(error));
      if (!this.#dialog.open) toast(`${title} failed: ${errorText(error)}`);
    }

    this.#isBusy = false;
    this.#present();
    refresh();
    if (this.#result) return this.form.querySelector("footer + *")?.scrollIntoView({ block: "nearest" });
    this.#dialog.close();
    if (outcome) toast(`${title}: ${outcome}`);
  }

  /** @returns {Promise<View | void>} */
  async #assessAndAct() {
    const { assess, submit, verb } = this.#options;
    const values = formValues(this.form);
    if (!assess) return submit(values, this.form, null);

    const edits = this.#edits;
    const effect = await assess(values, this.form).catch(unknownEffect);
    if (edits !== this.#edits || !this.#dialog.open) return notice("warn", "The form has changed. Nothing was done.");
    const again = `Nothing was done. Press ${verb} again to go ahead.`;
    if (exceeds(effect, this.#effect)) {
      const hasChanged = Boolean(this.#effect);
      this.#effect = effect;
      return notice("warn", when(hasChanged, "More is at stake now than was shown. "), again);
    }

    try {
      const result = await submit(values, this.form, effect);
      // The agreement covered this one action.
      this.#effect = null;
      return result;
    } catch (error) {
      if (!(error instanceof ApiError && error.needsForce)) throw error;
      // The node has found a loss that the assessment had not. The next assessment shows it.
      return notice("bad", `The change would lose messages, and nothing was done. Press ${verb} again to see the loss.`);
    }
  }
}

/** @param {Form} options */
export const openForm = (options) => new FormDialog(options).form;

/**
 * A button that asks first. An `effect` with figures is a function, which reads them when the dialog opens and again
 * before the action.
 * @type {(verb: string, subject: string, effect: string | (() => Promise<Effect>), submit: () => Promise<void>, style?: "primary" | "danger") => View}
 */
export const confirmButton = (verb, subject, effect, submit, style) => {
  const content = () =>
    typeof effect === "string"
      ? { fields: () => html`<p>${effect}</p>` }
      : { fields: () => null, assess: effect, preview: effect() };
  const open = () => openForm({ title: `${verb} ${subject}`, verb, submit, danger: style === "danger", ...content() });
  return button(verb, open, style);
};

/** @type {(subject: string, effect: string | (() => Promise<Effect>), resource: string, nextPage?: string) => View} */
export const deleteButton = (subject, effect, resource, nextPage) => {
  const submit = async () => {
    await remove(resource);
    if (nextPage) navigate(nextPage);
  };
  return confirmButton("Delete", subject, effect, submit, "danger");
};

/**
 * A button that opens a form with an object's present values. Those on the page may be old, and saving them would undo
 * what somebody else has changed.
 * @type {<T>(label: string, load: () => Promise<T>, open: (present: T) => void) => View}
 */
export const editButton = (label, load, open) =>
  button(label, async () => {
    const page = currentPath();
    try {
      const present = await load();
      if (currentPath() === page) open(present);
    } catch (error) {
      toast(`${label} failed: ${errorText(error)}`);
      refresh();
    }
  });
