// Modal dialogs. They are outside the page, so a refresh never disturbs a form.

import { remove } from "../api.js";
import { errorText } from "../format.js";
import { navigate, refresh } from "../state.js";
import { html, render } from "../vendor.js";
import { button, notice, when } from "./display.js";
import { formValues } from "./fields.js";

const TOAST_MS = 5000;

/**
 * @typedef {object} Form
 * @property {string} title
 * @property {string} verb The submit button's label.
 * @property {(values: Record<string, string>) => View} fields Called again when a value changes.
 * @property {(values: Record<string, string>, form: HTMLFormElement) => Promise<View | void>} submit
 *   A result is shown below the form. Without one, the dialog closes.
 * @property {boolean} [danger]
 * @property {string | null} [outcome] What the toast says after the dialog has closed, if not "done". Null for no toast.
 */

/** @param {string} text */
export function toast(text) {
  const element = Object.assign(document.createElement("p"), { textContent: text });
  document.getElementById("toasts")?.append(element);
  setTimeout(() => element.remove(), TOAST_MS);
}

/** An empty dialog that removes itself when it is closed. @param {string} label */
export function createDialog(label) {
  const dialog = Object.assign(document.createElement("dialog"), { ariaLabel: label });
  dialog.addEventListener("close", () => dialog.remove());
  return document.body.appendChild(dialog);
}

export function closeDialogs() {
  for (const dialog of document.querySelectorAll("dialog")) dialog.close();
}

/** @param {Form} options */
export function openForm({ title, verb, fields, submit, danger, outcome = "done" }) {
  const dialog = createDialog(title);
  const form = dialog.appendChild(Object.assign(document.createElement("form"), { className: "stack" }));
  /** @type {View} */
  let result;
  let busy = false;

  const draw = () =>
    render(
      html`<h2>${title}</h2>
        ${fields(formValues(form))}
        <footer class="row">
          ${button(result ? "Close" : "Cancel", () => dialog.close())}
          <button class="primary ${when(danger, "danger")}" ?disabled=${busy}>${verb}</button>
        </footer>
        ${result}`,
      form,
    );

  form.addEventListener("change", draw);
  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    busy = true;
    result = null;
    draw();
    try {
      result = (await submit(formValues(form), form)) ?? null;
    } catch (error) {
      result = notice("bad", errorText(error));
      if (!dialog.open) toast(`${title} failed: ${errorText(error)}`);
    }
    busy = false;
    draw();
    refresh();
    if (result) return form.querySelector("footer + *")?.scrollIntoView({ block: "nearest" });
    dialog.close();
    if (outcome) toast(`${title}: ${outcome}`);
  });
  draw();
  dialog.showModal();
  return form;
}

/** A button that asks first. @type {(verb: string, subject: string, effect: string, submit: () => Promise<void>, style?: "primary" | "danger") => View} */
export const confirmButton = (verb, subject, effect, submit, style) => {
  const fields = () => html`<p>${effect}</p>`;
  return button(
    verb,
    () => openForm({ title: `${verb} ${subject}`, verb, fields, submit, danger: style === "danger" }),
    style,
  );
};

/** @type {(subject: string, effect: string, resource: string, nextPage?: string) => View} */
export const deleteButton = (subject, effect, resource, nextPage) => {
  const submit = async () => {
    await remove(resource);
    if (nextPage) navigate(nextPage);
  };
  return confirmButton("Delete", subject, effect, submit, "danger");
};
