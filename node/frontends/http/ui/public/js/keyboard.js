// Keyboard shortcuts.

import { createDialog } from "./components/dialog.js";
import { facts } from "./components/display.js";
import { allowedSections } from "./routes.js";
import { openSearch } from "./search.js";
import { isLoggedIn } from "./session.js";
import { navigate, refresh } from "./state.js";
import { html, render } from "./vendor.js";

/** @type {Record<string, {title: string, run: () => void}>} */
const COMMANDS = {
  "/": { title: "Search", run: openSearch },
  f: { title: "Filter the table", run: () => document.querySelector("main")?.querySelector("input")?.focus() },
  r: { title: "Refresh", run: refresh },
  "?": { title: "This list", run: openHelp },
};

let previousKey = "";

function shortcuts() {
  const all = { ...COMMANDS };
  for (const { key, title, path } of allowedSections()) {
    if (key) all[`g ${key}`] = { title, run: () => navigate(path) };
  }
  return all;
}

function openHelp() {
  const dialog = createDialog("Keyboard shortcuts");
  const keys = Object.entries(shortcuts()).map(([key, { title }]) => [title, html`<kbd>${key}</kbd>`]);
  render(
    html`<form method="dialog" class="stack">
      <h2>Keyboard shortcuts</h2>
      ${facts(Object.fromEntries(keys))}
      <footer class="row"><button>Close</button></footer>
    </form>`,
    dialog,
  );
  dialog.showModal();
}

/** @param {KeyboardEvent} event */
export function onKeyDown(event) {
  const typing = document.querySelector("dialog[open], input:focus, select:focus");
  if (typing || event.ctrlKey || event.metaKey || event.altKey || !isLoggedIn()) return;
  const shortcut = shortcuts()[previousKey === "g" ? `g ${event.key}` : event.key];
  previousKey = event.key;
  if (!shortcut) return;
  event.preventDefault();
  shortcut.run();
}
