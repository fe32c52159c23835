// The bearer token, which all tabs share, and the renewal of one that came from single sign-on.

import { store, stored } from "./state.js";

/** Pause after a renewal that failed for the time being. */
const RETRY_MS = 5000;
/** A write to local storage can reach another tab later than the release of a lock. */
const PROPAGATION_MS = 500;

/**
 * @typedef {object} SignOn
 * @property {string} [session] The provider's tokens, which only nodes can read.
 * @property {number} [renewAt] Absent if the token cannot be renewed.
 * @property {string} [portal] Where a user who arrived with a token goes after logging out.
 */
/** @typedef {(session: string) => Promise<Api.Grant | Api.UnverifiedGrant | null>} Refresh Null if it has ended. */

export const bearerToken = () => stored("token") ?? "";

/** @returns {SignOn} */
export const signOn = () => JSON.parse(stored("sign-on") || "{}");

/** @type {(token: string, details?: SignOn) => void} */
export const setCredentials = (token, details = {}) => {
  store("sign-on", JSON.stringify(details));
  store("token", token);
};

/** @param {Api.Grant} grant */
export function acceptGrant({ token, session, refresh_in }) {
  setCredentials(token, { session, renewAt: refresh_in === null ? undefined : Date.now() + refresh_in * 1000 });
}

/** @type {Promise<void> | null} */
let renewal = null;
let retryAt = 0;

export const isRenewalDue = () => Date.now() >= Math.max(retryAt, signOn().renewAt ?? Infinity);

/**
 * Runs `work` in one tab at a time. Browsers have locks only over HTTPS and on localhost.
 * @param {() => Promise<void>} work
 * @returns {Promise<void>}
 */
function exclusively(work) {
  if (!navigator.locks) return work();
  return new Promise((resolve, reject) => {
    const hold = async () => {
      await work().then(resolve, reject);
      await new Promise((released) => setTimeout(released, PROPAGATION_MS));
    };
    navigator.locks.request("warren:renewal", hold).catch(reject);
  });
}

/**
 * Replaces `token` unless that has happened already: a provider may end a session whose refresh token is used twice.
 * @param {string} token
 * @param {Refresh} refresh
 */
export async function renew(token, refresh) {
  const canRenew = () => bearerToken() === token && Boolean(signOn().renewAt);
  const replace = async () => {
    const { session } = signOn();
    if (!session || !canRenew()) return;
    retryAt = Date.now() + RETRY_MS;
    const grant = await refresh(session);
    retryAt = 0;
    // A logout meanwhile stands.
    if (!canRenew()) return;
    if (grant && "reason" in grant) {
      setCredentials(token, { session: grant.session, renewAt: Date.now() + RETRY_MS });
      throw new Error(`The session is not renewed yet: ${grant.reason}.`);
    }
    if (grant) acceptGrant(grant);
    else setCredentials(token, { session });
  };
  if (!canRenew()) return;
  renewal ??= exclusively(replace).finally(() => (renewal = null));
  await renewal;
}
