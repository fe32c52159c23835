// View state: the route and query in the URL's fragment, and preferences in local storage.

/** The UI's address in front of any proxy, with a trailing slash. */
export const HOME = location.origin + new URL("..", import.meta.url).pathname;

/** Reloads the current page's data. */
export function refresh() {
  dispatchEvent(new Event("refresh"));
}

/** Called while a page loads: it shows progress, so the next load follows within a second. */
export function refreshSoon() {
  dispatchEvent(new Event("refresh-soon"));
}

/** The fragment's path, still percent-encoded. */
export const currentPath = () => location.hash.slice(2).split("?")[0];

export const query = () => new URLSearchParams(location.hash.split("?")[1]);

/** @param {Record<string, string>} changes An empty value removes its key. */
export function setQuery(changes) {
  const entries = Object.entries({ ...Object.fromEntries(query()), ...changes }).filter(([, value]) => value);
  history.replaceState(null, "", `#/${currentPath()}${entries.length ? "?" : ""}${new URLSearchParams(entries)}`);
  refresh();
}

/** @param {string[]} segments */
export const href = (...segments) => `#/${segments.map(encodeURIComponent).join("/")}`;

/** @param {string[]} segments */
export function navigate(...segments) {
  location.hash = href(...segments);
}

/** Clusters behind one proxy differ only in their path. @param {string} name */
const storageKey = (name) => `warren:${new URL(HOME).pathname}:${name}`;

/** @param {string} name */
export const stored = (name) => localStorage.getItem(storageKey(name));

/** @type {(name: string, value: string) => void} */
export const store = (name, value) => localStorage.setItem(storageKey(name), value);

/** @type {(name: string, value: string) => void} */
export const setPreference = (name, value) => {
  store(name, value);
  refresh();
};

/** Leaves a value for a later page in this tab. @type {(name: string, value: string) => void} */
export const keepForTab = (name, value) => sessionStorage.setItem(storageKey(name), value);

/** Returns such a value, once. @param {string} name */
export function takeFromTab(name) {
  const value = sessionStorage.getItem(storageKey(name));
  sessionStorage.removeItem(storageKey(name));
  return value;
}

/** The virtual host that lists are limited to; empty for all. */
export const selectedVhost = () => query().get("vhost") ?? sessionStorage.getItem(storageKey("vhost")) ?? "";

/** @param {string} vhost */
export function selectVhost(vhost) {
  sessionStorage.setItem(storageKey("vhost"), vhost);
  setQuery({ vhost, page: "" });
}
