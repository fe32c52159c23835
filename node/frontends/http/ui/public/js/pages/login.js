// The login page. It leaves the URL alone, so the requested page follows it.

import { ApiError } from "../api.js";
import { toast } from "../components/dialog.js";
import { button, notice, when } from "../components/display.js";
import { formValues, input } from "../components/fields.js";
import { errorText } from "../format.js";
import { isLoggedIn, logIn } from "../session.js";
import { loginMethods, startSignIn } from "../sign-in.js";
import { refresh } from "../state.js";
import { html } from "../vendor.js";

let failure = "";
/** The provider would send the same user straight back, so the next attempt asks for another. */
let userRefused = false;
/** @type {import("../sign-in.js").Method[]} */
let methods = [];
/** Why `methods` could not be loaded. */
let unavailable = "";

export async function loadLoginPage() {
  try {
    methods = await loginMethods();
    unavailable = "";
  } catch (error) {
    unavailable = errorText(error);
  }
}

/** @param {unknown} error */
export function reportSignInFailure(error) {
  const text = `The sign-in failed: ${errorText(error)}`;
  if (isLoggedIn()) return toast(text);
  failure = text;
  userRefused ||= error instanceof ApiError && error.status === 401 && !error.needsLogin;
}

/** @param {SubmitEvent} event */
async function submit(event) {
  event.preventDefault();
  failure = await logIn(formValues(/** @type {HTMLFormElement} */ (event.target))).then(() => "", errorText);
  refresh();
}

/** @param {string} style */
const passwordFields = (style) =>
  html`${input("username", "Username", { autocomplete: "username" })}
    ${input("password", "Password", { type: "password", autocomplete: "current-password", hint: "Or an OAuth 2.0 token, without a username." })}
    <button class=${style}>Log in</button>`;

/** @type {(resource: Api.SignInResource, style: "primary" | undefined) => View} */
const signInButton = (resource, style) => {
  const isAlone = methods.every((method) => method === resource || method === "basic");
  const start = () =>
    startSignIn(resource, userRefused).catch((error) => {
      reportSignInFailure(error);
      refresh();
    });
  return button(`Log in with ${resource.label ?? (isAlone ? "single sign-on" : resource.id)}`, start, style);
};

const choices = () =>
  methods.map((method, at) => {
    const style = at === 0 ? "primary" : undefined;
    const divider = when(at > 0 && [method, methods[at - 1]].includes("basic"), html`<small class="divider">or</small>`);
    return [divider, method === "basic" ? passwordFields(style ?? "") : signInButton(method, style)];
  });

/** @param {boolean} expired */
export function loginPage(expired) {
  const problem = unavailable || failure;
  return html`<main class="login" tabindex="-1">
    <form class="card" @submit=${submit}>
      <h1 class="brand"><img src="favicon.svg" alt="" width="32" />Warren</h1>
      ${problem ? notice("bad", problem) : when(expired, notice("warn", "Your session has ended. Log in again."))}
      ${choices()} ${when(unavailable && !methods.length, button("Try again", refresh))}
    </form>
  </main>`;
}
