// The user who is logged in, and the virtual hosts that they see.

import { get, request } from "./api.js";
import { bearerToken, setCredentials } from "./credentials.js";
import { selectedVhost, selectVhost } from "./state.js";

const MAX_AGE_MS = 60_000;

/** @type {Record<Role, string[]>} */
const TAGS_WITH_ROLE = {
  management: ["management", "policymaker", "monitoring", "administrator"],
  policymaker: ["policymaker", "administrator"],
  monitoring: ["monitoring", "administrator"],
  administrator: ["administrator"],
};

/** @type {{user: Api.User | null, cluster: string, vhosts: string[]}} */
export const session = { user: null, cluster: "", vhosts: [] };
let loadedAt = 0;

/** Decides what is offered; the API enforces access. @param {Role} role */
export const hasRole = (role) => TAGS_WITH_ROLE[role].some((tag) => session.user?.tags.includes(tag));

export const isLoggedIn = () => Boolean(bearerToken());

export function invalidateSession() {
  loadedAt = 0;
}

/** Loads `session`, unless it is recent. */
export async function loadSession() {
  if (Date.now() - loadedAt < MAX_AGE_MS) return;
  /** @type {[Api.User, {name: string}, Api.Vhost[]]} */
  const [user, cluster, vhosts] = await Promise.all([
    get("whoami"),
    get("cluster-name"),
    get("vhosts", { columns: "name", disable_stats: true }),
  ]);
  Object.assign(session, { user, cluster: cluster.name, vhosts: vhosts.map(({ name }) => name).sort() });
  loadedAt = Date.now();
  if (selectedVhost() && !session.vhosts.includes(selectedVhost())) selectVhost("");
}

/** @param {Record<string, string>} credentials `username` and `password`. */
export async function logIn(credentials) {
  const response = await request("login", { method: "POST", body: new URLSearchParams(credentials) });
  setCredentials((await response.json()).token.value);
  invalidateSession();
}

/** Fails if the node cannot be reached: only its reply can clear the cookie. */
export async function logOut() {
  setCredentials("");
  session.user = null;
  await request("login", { method: "DELETE", keepalive: true });
}
