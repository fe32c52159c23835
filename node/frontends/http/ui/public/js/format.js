// Numbers and times as text. An unknown value is a dash, never a zero.

import { LargeInteger } from "./json.js";

export const UNKNOWN = "–";

const decimal = new Intl.NumberFormat("en", { maximumFractionDigits: 1 });
const BYTE_UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];

/** @type {(format: (value: number) => string) => (value: unknown) => string} */
const ifKnown = (format) => (value) =>
  typeof value === "number" || value instanceof LargeInteger ? format(Number(value)) : UNKNOWN;

/** @param {unknown} value */
export const count = (value) =>
  value instanceof LargeInteger ? decimal.format(BigInt(String(value))) : ifKnown(decimal.format)(value);

/** @type {(number: number, noun: string) => string} */
export const counted = (number, noun) => `${count(number)} ${noun}${number === 1 ? "" : "s"}`;

export const compact = ifKnown(
  new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 }).format,
);
export const rate = ifKnown((value) => `${count(value < 100 ? value : Math.round(value))}/s`);

export const bytes = ifKnown((value) => {
  const power = Math.min(Math.floor(Math.log2(Math.max(value, 1)) / 10), BYTE_UNITS.length - 1);
  return `${count(value / 1024 ** power)} ${BYTE_UNITS[power]}`;
});

export const byteRate = ifKnown((value) => `${bytes(value)}/s`);
export const milliseconds = ifKnown((ms) => `${ms.toFixed(2)} ms`);
export const dateTime = ifKnown((ms) => new Date(ms).toLocaleString());

export const duration = ifKnown((ms) => {
  const [seconds, minutes, hours, days] = [1, 60, 3600, 86400].map((unit) => Math.floor(ms / 1000 / unit));
  if (days) return `${days}d ${hours % 24}h`;
  if (hours) return minutes % 60 ? `${hours}h ${minutes % 60}m` : `${hours}h`;
  if (minutes) return seconds % 60 ? `${minutes}m ${seconds % 60}s` : `${minutes}m`;
  return seconds ? `${seconds}s` : `${ms}ms`;
});

export const age = ifKnown((seconds) => (seconds ? duration(seconds * 1000) : "0s"));
export const percent = ifKnown((share) => `${Math.round(share * 100)} %`);

/** @param {unknown} value */
export function plain(value) {
  if (value === undefined || value === null) return UNKNOWN;
  if (typeof value === "boolean") return value ? "yes" : "no";
  return Array.isArray(value) ? value.join(", ") : String(value);
}

/** @param {unknown} value */
export const textOrJson = (value) => (typeof value === "string" ? value : JSON.stringify(value));

/** @type {(ip: string, port: number) => string} */
export const endpoint = (ip, port) => `${ip.includes(":") ? `[${ip}]` : ip}:${port}`;

/** @param {string} identifier */
export const words = (identifier) => identifier.replaceAll("_", " ");

/** @param {unknown} error */
export const errorText = (error) => (error instanceof Error ? error.message : String(error));

/** A scheme, credentials, a host, a port, a virtual host and a query, of which only the scheme is required. */
const WELL_FORMED_URI =
  /^(?<scheme>\w+:\/\/)([^?]*@)?(?<address>(\[[\da-f:.]+\]|[^:/?@=\s]*)(:\d*)?(\/[^:?@=]*)?)(\?[^@]*)?$/i;

/**
 * A URI without its credentials and query, which may hold a key's password. In any other text, any part may be the password.
 * @param {unknown} uri
 */
export function redactUri(uri) {
  const parts = WELL_FORMED_URI.exec(String(uri))?.groups;
  return parts ? parts.scheme + parts.address : "[hidden]";
}

/** @param {unknown} uris */
export const redactUris = (uris) => [uris ?? []].flat().map(redactUri).join(", ");
