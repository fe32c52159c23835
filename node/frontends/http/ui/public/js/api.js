// The HTTP API client. It sends a bearer token, because clusters on different ports of one host share the login cookie.

import { bearerToken, isRenewalDue, renew } from "./credentials.js";
import { textOrJson } from "./format.js";
import { parseJson } from "./json.js";
import { selectedVhost } from "./state.js";

const READ_TIMEOUT_MS = 30_000;
const CACHE_MS = 30_000;

/** The nodes that were missing from replies since this was last cleared. @type {Set<string>} */
export const missingNodes = new Set();

export class ApiError extends Error {
  /**
   * @param {number} status
   * @param {{error?: string, reason?: unknown}} body
   */
  constructor(status, { error, reason }) {
    super(textOrJson(reason ?? error ?? `The node replied with status ${status}.`));
    this.status = status;
    /** The plan of a change loses messages or skips objects, and `?force=true` would accept that. */
    this.needsForce = error === "needs_force";
    // The API uses 401 for missing permissions too, and marks those by this spelling.
    this.needsLogin = status === 401 && error !== "not_authorised";
  }

  /**
   * @param {unknown} error
   * @param {number} status
   */
  static is(error, status) {
    return error instanceof ApiError && error.status === status;
  }
}

/** A template tag that percent-encodes names. @type {(parts: TemplateStringsArray, ...names: string[]) => string} */
export const path = (parts, ...names) => String.raw(parts, ...names.map(encodeURIComponent));

/** The path of a collection in the selected virtual host. @param {string} collection */
export function scoped(collection) {
  const vhost = encodeURIComponent(selectedVhost());
  if (!vhost) return collection;
  return ["connections", "channels"].includes(collection) ? `vhosts/${vhost}/${collection}` : `${collection}/${vhost}`;
}

/**
 * @param {string} resource
 * @param {RequestInit} options
 * @param {string} [token]
 */
async function send(resource, options, token) {
  // Browsers resolve these segments even when they are encoded, so the request would act on another object.
  if (/\/\.\.?([/?]|$)/.test(resource)) throw new Error('Browsers cannot address the names "." and "..".');
  const headers = {
    "x-requested-with": "warren-ui",
    ...(token && { authorization: `Bearer ${token}` }),
    ...options.headers,
  };
  const response = await fetch(`api/${resource}`, { ...options, headers }).catch((cause) => {
    throw new Error("The node does not respond.", { cause });
  });
  if (!response.ok) throw new ApiError(response.status, await response.json().catch(() => ({})));
  for (const node of response.headers.get("x-warren-missing-nodes")?.split(",") ?? []) missingNodes.add(node);
  return response;
}

/** A step of single sign-on. @type {<T>(step: string, body: object) => Promise<T>} */
export const signInStep = async (step, body) => {
  const response = await send(`oauth/${step}`, {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify(body),
    signal: AbortSignal.timeout(READ_TIMEOUT_MS),
  });
  return response.json();
};

/** @type {import("./credentials.js").Refresh} */
const refreshSession = async (session) => {
  try {
    return await signInStep("refresh", { session });
  } catch (error) {
    if (ApiError.is(error, 400) || ApiError.is(error, 401)) return null;
    throw error;
  }
};

/** Nothing waits for this: the token is still valid, and a failure shows once it is not. */
export function renewIfDue() {
  if (isRenewalDue()) renew(bearerToken(), refreshSession).catch(() => {});
}

/**
 * Throws an `ApiError` unless the reply is a success.
 * @param {string} resource
 * @param {RequestInit} options
 */
export async function request(resource, options = {}) {
  const token = bearerToken();
  renewIfDue();
  try {
    return await send(resource, options, token);
  } catch (error) {
    if (!(error instanceof ApiError && error.needsLogin)) throw error;
    await renew(token, refreshSession);
    if (["", token].includes(bearerToken())) throw error;
    // The node refused the request before it acted, so even a write can be repeated.
    return send(resource, options, bearerToken());
  }
}

/** @type {<T>(resource: string, query?: Api.Query) => Promise<T>} */
export const get = async (resource, query = {}) => {
  const search = Object.entries(query)
    .map(([key, value]) => path`${key}=${String(value)}`)
    .join("&");
  const response = await request(search ? `${resource}?${search}` : resource, {
    signal: AbortSignal.timeout(READ_TIMEOUT_MS),
  });
  return parseJson(await response.text());
};

/** @type {Map<string, {expires: number, reply: any}>} */
const cache = new Map();

export const clearCache = () => cache.clear();

/** For what seldom changes: timed refreshes reuse the reply. @type {<T>(resource: string) => Promise<T>} */
export const getCached = async (resource) => {
  const known = cache.get(resource);
  if (known && known.expires > Date.now()) return known.reply;
  const reply = get(resource);
  cache.set(resource, { expires: Date.now() + CACHE_MS, reply });
  reply.catch(() => cache.delete(resource));
  return reply;
};

/** Null instead of a 404. @type {<T>(resource: string) => Promise<T | null>} */
export const find = async (resource) => {
  try {
    return await get(resource);
  } catch (error) {
    if (ApiError.is(error, 404)) return null;
    throw error;
  }
};

/** @type {(method: string) => <T = void>(resource: string, body?: object) => Promise<T>} */
const writer = (method) => async (resource, body) => {
  const response = await request(resource, {
    method,
    headers: { "content-type": "application/json" },
    body: JSON.stringify(body),
  });
  const text = await response.text();
  return text ? parseJson(text) : undefined;
};

export const put = writer("PUT");
export const post = writer("POST");
export const patch = writer("PATCH");
export const remove = writer("DELETE");

/** @type {(content: Blob, fileName: string) => void} */
export const saveFile = (content, fileName) => {
  const href = URL.createObjectURL(content);
  Object.assign(document.createElement("a"), { href, download: fileName }).click();
  URL.revokeObjectURL(href);
};

/** Saves a reply as a file, once all of it has arrived. @type {(resource: string, fileName: string) => Promise<void>} */
export const download = async (resource, fileName) => saveFile(await (await request(resource)).blob(), fileName);

/** @param {string} resource */
export async function requireAbsent(resource) {
  if (await find(resource)) throw new Error("This name is taken. Nothing was changed.");
}

/** A PUT that refuses an object that exists. @type {(resource: string, body: object) => Promise<void>} */
export const create = async (resource, body) => {
  await requireAbsent(resource);
  await put(resource, body);
};

/** @param {string} resource */
export async function requirePresent(resource) {
  if (!(await find(resource))) throw new Error("It has been deleted meanwhile. Nothing was changed.");
}

/** A PUT that does not bring back a deleted object. @type {(resource: string, body: object) => Promise<void>} */
export const replace = async (resource, body) => {
  await requirePresent(resource);
  await put(resource, body);
};
