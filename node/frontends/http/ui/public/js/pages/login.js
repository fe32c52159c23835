// The login form. It leaves the URL alone, so the requested page follows it.

import { notice, when } from "../components/display.js";
import { formValues, input } from "../components/fields.js";
import { errorText } from "../format.js";
import { logIn } from "../session.js";
import { refresh } from "../state.js";
import { html } from "../vendor.js";

let failure = "";

/** @param {SubmitEvent} event */
async function submit(event) {
  event.preventDefault();
  failure = await logIn(formValues(/** @type {HTMLFormElement} */ (event.target))).then(() => "", errorText);
  refresh();
}

/** @param {boolean} expired */
export const loginPage = (expired) =>
  html`<main class="login" tabindex="-1">
    <form class="card" @submit=${submit}>
      <h1 class="brand"><img src="favicon.svg" alt="" width="32" />Warren</h1>
      ${failure ? notice("bad", failure) : when(expired, notice("warn", "Your session has ended. Log in again."))}
      ${input("username", "Username", { autocomplete: "username" })}
      ${input("password", "Password", { type: "password", autocomplete: "current-password", hint: "Or an OAuth 2.0 token, without a username." })}
      <button class="primary">Log in</button>
    </form>
  </main>`;
