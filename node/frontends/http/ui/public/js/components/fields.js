// Form controls. Their values live in the DOM until the form is submitted.

import { session } from "../session.js";
import { selectedVhost } from "../state.js";
import { html, nothing, repeat } from "../vendor.js";
import { note } from "./display.js";

/** @typedef {(string | [value: string, label: string])[]} Choices */
/** @typedef {{value?: string | number, type?: string, required?: boolean, readonly?: boolean, min?: number, hint?: string, autocomplete?: string}} InputOptions */

/** @param {Event} event */
export const valueOf = (event) => /** @type {HTMLInputElement} */ (event.target).value;

/** @type {(name: string, label: string, control: View, hint?: string) => View} */
const field = (name, label, control, hint) =>
  html`<div class="field"><label for="field-${name}">${label}</label>${control}${note(hint)}</div>`;

/** @type {(name: string, label: string, options?: InputOptions) => View} */
export const input = (name, label, options = {}) =>
  field(
    name,
    label,
    html`<input
      id="field-${name}"
      name=${name}
      type=${options.type ?? "text"}
      value=${options.value ?? ""}
      min=${options.min ?? nothing}
      autocomplete=${options.autocomplete ?? "off"}
      spellcheck="false"
      ?required=${options.required}
      ?readonly=${options.readonly}
    />`,
    options.hint,
  );

/** An object's name, which is fixed once it exists. @param {string} [existing] */
export const nameField = (existing) =>
  input("name", "Name", { value: existing, required: true, readonly: Boolean(existing) });

/** @type {(name: string, label: string) => View} */
export const textarea = (name, label) =>
  field(name, label, html`<textarea id="field-${name}" name=${name} rows="5"></textarea>`);

/** @type {(choices: Choices, selected?: string) => unknown} */
const options = (choices, selected) =>
  repeat(choices, String, (choice) => {
    const [value, label] = typeof choice === "string" ? [choice, choice] : choice;
    return html`<option value=${value} ?selected=${value === selected} .selected=${value === selected}>
      ${label}
    </option>`;
  });

/** @type {(name: string, label: string, choices: Choices, selected?: string) => View} */
export const select = (name, label, choices, selected) =>
  field(
    name,
    label,
    html`<select id="field-${name}" name=${name}>
      ${options(choices, selected)}
    </select>`,
  );

/** A select that acts at once. @type {(label: string, choices: Choices, selected: string, change: (value: string) => void) => View} */
export const picker = (label, choices, selected, change) =>
  html`<select aria-label=${label} @change=${(/** @type {Event} */ event) => change(valueOf(event))}>
    ${options(choices, selected)}
  </select>`;

/** @type {(name: string, label: string, checked?: boolean) => View} */
export const checkbox = (name, label, checked) =>
  html`<label><input type="checkbox" name=${name} ?checked=${checked} /> ${label}</label>`;

/** A checkbox that acts at once. @type {(label: string, checked: boolean, change: () => void) => View} */
export const toggle = (label, checked, change) =>
  html`<label><input type="checkbox" .checked=${checked} @change=${change} /> ${label}</label>`;

/** @param {string} [fixed] */
export const vhostField = (fixed) =>
  select("vhost", "Virtual host", fixed ? [fixed] : session.vhosts, fixed ?? selectedVhost());

/** @param {View[]} fields */
export const inline = (...fields) => html`<div class="inline">${fields}</div>`;

/** A form's text values. An unchecked box is absent. @param {HTMLFormElement} form */
export const formValues = (form) =>
  Object.fromEntries([...new FormData(form)].map(([name, value]) => [name, String(value)]));
