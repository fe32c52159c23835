// Loads the current page and keeps it up to date.

import { ApiError, clearCache, missingNodes, renewIfDue } from "./api.js";
import { closeDialogs } from "./components/dialog.js";
import { empty, heading, notice, when } from "./components/display.js";
import { errorText } from "./format.js";
import { onKeyDown } from "./keyboard.js";
import { loadLoginPage, loginPage, reportSignInFailure } from "./pages/login.js";
import { currentSection, loadPage } from "./routes.js";
import { invalidateSession, isLoggedIn, loadSession, logOut, session } from "./session.js";
import { refreshSeconds, shell } from "./shell.js";
import { finishSignIn } from "./sign-in.js";
import { stored } from "./state.js";
import { html, keyed, render } from "./vendor.js";

const RENEWAL_CHECK_MS = 10_000;

/** The last successful load of the current page. @type {{view: View, time: Date} | null} */
let loaded = null;
/** Numbers the loads, so that a slow one cannot replace a later one. */
let latestLoad = 0;
/** Numbers the navigations, so that pages share no DOM state. */
let visit = 0;
let timer = 0;
let loginExpired = false;
let showsProgress = false;

/** @param {unknown} error */
function errorView(error) {
  if (ApiError.is(error, 404)) return [heading("Not found"), notice("", "This does not exist, or no longer does.")];
  if (ApiError.is(error, 401)) return [heading("Access refused"), notice("bad", errorText(error))];
  const age = when(loaded, ` Showing data from ${loaded?.time.toLocaleTimeString()}.`);
  return notice("bad", errorText(error), age);
}

/** @param {unknown} [error] */
function draw(error) {
  document.documentElement.dataset.theme = stored("theme") ?? "";
  document.title = [currentSection()?.title, session.user && session.cluster, "Warren"].filter(Boolean).join(" · ");
  if (!isLoggedIn()) {
    loaded = null;
    closeDialogs();
    render(loginPage(loginExpired), document.body);
    return;
  }
  loginExpired = false;
  const partial = notice("warn", `No reply from ${[...missingNodes].join(", ")}. Lists and totals may be incomplete.`);
  const content = html`${error ? errorView(error) : when(missingNodes.size, partial)}
    <div class="stack ${when(error, "stale")}" aria-busy=${!loaded && !error}>
      ${keyed(visit, loaded?.view ?? when(!error, empty("Loading…")))}
    </div>`;
  render(shell(content), document.body);
}

/** Loads everything anew, after an action or a navigation. */
function load() {
  clearCache();
  update();
}

async function showLogin() {
  draw();
  await loadLoginPage();
  if (isLoggedIn()) return;
  draw();
  // The page is also redrawn while the user types, which must not move the focus.
  if (!document.activeElement?.closest("form")) document.querySelector("input")?.focus();
}

async function update() {
  const id = ++latestLoad;
  clearTimeout(timer);
  missingNodes.clear();
  showsProgress = false;
  if (!isLoggedIn()) return showLogin();
  try {
    await loadSession();
    const view = await loadPage();
    if (id !== latestLoad) return;
    loaded = { view, time: new Date() };
    draw();
  } catch (error) {
    if (id !== latestLoad) return;
    loginExpired = error instanceof ApiError && error.needsLogin;
    if (loginExpired) {
      // The cookie is as invalid as the token, so it may stay.
      logOut().catch(() => {});
      return showLogin();
    }
    if (error instanceof ApiError && error.status < 500) loaded = null;
    draw(error);
  }
  const seconds = showsProgress ? 1 : refreshSeconds() && (currentSection()?.refreshSeconds ?? refreshSeconds());
  if (seconds && !document.hidden) timer = setTimeout(update, seconds * 1000);
}

function enterPage() {
  visit += 1;
  loaded = null;
  closeDialogs();
  draw();
  document.querySelector("main")?.focus({ preventScroll: true });
  load();
}

await finishSignIn().catch(reportSignInFailure);
// Refresh tokens lapse unless they are used, so a hidden or paused tab renews too. Without locks, such tabs would race.
if (navigator.locks) setInterval(renewIfDue, RENEWAL_CHECK_MS);
addEventListener("hashchange", enterPage);
addEventListener("refresh", load);
addEventListener("refresh-soon", () => (showsProgress = true));
addEventListener("keydown", onKeyDown);
matchMedia("(prefers-color-scheme: dark)").addEventListener("change", load);
// Another tab logged in or out, renewed the token, or changed a preference.
addEventListener("storage", () => {
  invalidateSession();
  load();
});
document.addEventListener("visibilitychange", () => {
  if (!document.hidden && refreshSeconds()) load();
});
document.getElementById("loading")?.remove();
enterPage();
