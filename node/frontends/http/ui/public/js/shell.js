// The navigation and the top bar.

import { toast } from "./components/dialog.js";
import { button, note, when } from "./components/display.js";
import { picker } from "./components/fields.js";
import { signOn } from "./credentials.js";
import { allowedSections, currentSection, GROUPS } from "./routes.js";
import { openSearch } from "./search.js";
import { logOut, session } from "./session.js";
import { signOut } from "./sign-in.js";
import { href, refresh, selectedVhost, selectVhost, setPreference, stored } from "./state.js";
import { html } from "./vendor.js";

const INTERVALS = Object.entries({ 0: "Paused", 5: "Every 5 s", 10: "Every 10 s", 30: "Every 30 s" });
const THEMES = Object.entries({ system: "System theme", light: "Light", dark: "Dark" });

/** Zero while paused. */
export const refreshSeconds = () => Number(stored("refresh") ?? 5);

function navigation() {
  return Object.entries(GROUPS).map(([group, sections]) => {
    const links = allowedSections(sections).map(
      (section) =>
        html`<a href=${href(section.path)} aria-current=${section === currentSection() ? "page" : "false"}
          >${section.title}</a
        >`,
    );
    return when(links.length, [note(group), links]);
  });
}

/** On a phone, the style sheet shows the sections and the settings only while the menu is open. @param {boolean} isOpen */
const setMenu = (isOpen) => document.getElementById("menu")?.setAttribute("aria-expanded", String(isOpen));
const toggleMenu = () => setMenu(document.getElementById("menu")?.getAttribute("aria-expanded") !== "true");

function leave() {
  signOut(signOn()).catch(() => toast("You may still be logged in at the identity provider. Log out there too."));
  logOut().catch(() => toast("The node did not clear the login cookie. Delete it if others use this browser."));
  refresh();
}

/** @param {View} content */
export const shell = (content) =>
  html`<div class="shell">
    <button class="skip" @click=${() => document.querySelector("main")?.focus()}>Skip to content</button>
    <div class="sidebar">
      <nav>
        <div class="brand"><img src="favicon.svg" alt="" width="28" />Warren</div>
        <button id="menu" class="phone" aria-expanded="false" aria-controls="sections" @click=${toggleMenu}>Menu</button>
        <div id="sections" @click=${() => setMenu(false)}>${navigation()}</div>
      </nav>
    </div>
    <header class="topbar row">
      <strong class="cluster-name" title="Cluster ${session.cluster}">${session.cluster}</strong>
      <button class="search" @click=${openSearch}>Search <kbd>/</kbd></button>
      ${picker("Show virtual host", [["", "All virtual hosts"], ...session.vhosts], selectedVhost(), selectVhost)}
      ${picker("Refresh", INTERVALS, String(refreshSeconds()), (seconds) => setPreference("refresh", seconds))}
      ${picker("Theme", THEMES, stored("theme") ?? "system", (theme) => setPreference("theme", theme))}
      <span class="muted">${session.user?.name}</span>
      ${button("Log out", leave)}
    </header>
    <main class="stack" tabindex="-1">${content}</main>
  </div>`;
