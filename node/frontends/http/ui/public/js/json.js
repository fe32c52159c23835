// Parses and indents JSON without rounding its large integers.

const TOKEN = /"(?:[^"\\]|\\.)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s"{}[\],:]+/g;
/** Deeper levels get no further indentation, or the output would be quadratic in the input. */
const MAX_INDENT = 20;

/** An integer that a JavaScript number would round. Unlike a `bigint`, it can be encoded as JSON and mixed with numbers. */
export class LargeInteger {
  #digits;

  /** @param {string} digits */
  constructor(digits) {
    this.#digits = digits;
  }

  toString() {
    return this.#digits;
  }

  valueOf() {
    return Number(this.#digits);
  }

  toJSON() {
    return /** @type {JSON & {rawJSON(text: string): unknown}} */ (JSON).rawJSON(this.#digits);
  }
}

/** Older browsers pass no `context`, and so still round. @type {(key: string, value: unknown, context?: {source?: string}) => unknown} */
const keepDigits = (_, value, context) =>
  typeof value === "number" && !Number.isSafeInteger(value) && /^-?\d+$/.test(context?.source ?? "")
    ? new LargeInteger(context?.source ?? "")
    : value;

/** A reviver makes parsing several times slower, so it is used only if a number may need it. @type {(text: string) => any} */
export const parseJson = (text) => (/\d{16}/.test(text) ? JSON.parse(text, keepDigits) : JSON.parse(text));

/** Whether a parsed value is a table or an array. @param {unknown} value @returns {value is object} */
export const isCompound = (value) => typeof value === "object" && value !== null && !(value instanceof LargeInteger);

/**
 * The indented text of an object or array, and null for anything else. Encoding it anew would drop repeated keys.
 * @param {string} text
 */
export function indentJson(text) {
  if (!/^\s*[{[]/.test(text)) return null;
  try {
    JSON.parse(text);
  } catch {
    return null;
  }
  let depth = 0;
  /** @param {number} step */
  const newline = (step) => `\n${"  ".repeat(Math.min((depth += step), MAX_INDENT))}`;
  const spaced = (text.match(TOKEN) ?? []).map((token) => {
    if (token === "{" || token === "[") return token + newline(1);
    if (token === "}" || token === "]") return newline(-1) + token;
    if (token === ",") return token + newline(0);
    return token === ":" ? ": " : token;
  });
  return spaced.join("");
}
