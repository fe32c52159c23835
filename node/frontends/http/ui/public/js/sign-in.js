// Single sign-on: leaves for the identity provider, and takes over what the browser comes back with.

import { getCached, signInStep } from "./api.js";
import { acceptGrant, setCredentials } from "./credentials.js";
import { HOME, keepForTab, takeFromTab } from "./state.js";

/** What a portal or a proxy sent to the node, which has put it into this page. */
const handover = new URLSearchParams(document.querySelector("meta[name=handover]")?.getAttribute("content") ?? "");

/** @typedef {Api.SignInResource | "basic"} Method */

/** @param {Method} method */
const nameOf = (method) => (method === "basic" ? method : `oauth2:${method.id}`);

/**
 * @param {Method} method
 * @returns {method is Api.SignInResource}
 */
const isPortal = (method) => method !== "basic" && method.oauth_initiated_logon_type === "idp_initiated";

/** The ways to log in, the preferred one first. @returns {Promise<Method[]>} */
export async function loginMethods() {
  /** @type {Api.Auth} */
  const auth = await getCached("auth");
  /** @type {Method[]} */
  const methods = Object.values(auth.oauth_resource_servers ?? {}).sort((a, b) => a.index - b.index);
  if (!auth.oauth_disable_basic_auth) methods.push("basic");
  const [strict, preferred] = ["strict_auth_mechanism", "preferred_auth_mechanism"].map((choice) =>
    methods.filter((method) => nameOf(method) === handover.get(choice)),
  );
  return strict.length ? strict : [...new Set([...preferred, ...methods])];
}

/**
 * @param {Api.SignInResource} resource
 * @param {boolean} anotherAccount Whether the provider should ask who the user is, even if it knows.
 */
export async function startSignIn(resource, anotherAccount) {
  if (resource.oauth_initiated_logon_type === "idp_initiated") return location.assign(resource.oauth_provider_url);
  /** @type {{url: string, attempt: string}} */
  const started = await signInStep("authorize", { resource: resource.id, home: HOME, another_account: anotherAccount });
  // Only this tab has the attempt, so nobody can sign it in with a link to their own reply.
  keepForTab("sign-in-attempt", started.attempt);
  keepForTab("sign-in-page", location.hash);
  location.assign(started.url);
}

/** @param {string} query */
async function redeem(query) {
  const attempt = takeFromTab("sign-in-attempt");
  history.replaceState(null, "", HOME + (takeFromTab("sign-in-page") ?? ""));
  if (!attempt) throw new Error("it was not started in this tab");
  acceptGrant(await signInStep("callback", { attempt, query }));
}

/** Completes the sign-in that has led to this page, if any. */
export async function finishSignIn() {
  // A reload must not post the portal's form again.
  if (location.pathname.endsWith("/login")) history.replaceState(null, "", HOME + location.search + location.hash);
  const [reply, token, error] = [takeFromTab("sign-in-reply"), handover.get("token"), handover.get("error")];
  if (reply !== null) return redeem(reply);
  if (error) throw new Error(error);
  if (!token) return;
  const portals = (await loginMethods()).filter(isPortal);
  setCredentials(token, { portal: portals.length === 1 ? portals[0].oauth_provider_url : undefined });
}

/** Ends the provider's session too, or the next click would sign in again. @param {import("./credentials.js").SignOn} signOn */
export async function signOut({ session, portal }) {
  /** @type {{url?: string | null}} */
  const { url } = session ? await signInStep("logout", { session }) : { url: portal };
  if (url) location.assign(url);
}
