// Indents JSON without re-encoding it, which would round large numbers and drop repeated keys.

const TOKEN = /"(?:[^"\\]|\\.)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s"{}[\],:]+/g;
/** Deeper levels get no further indentation, or the output would be quadratic in the input. */
const MAX_INDENT = 20;

/** The indented text of an object or array, and null for anything else. @param {string} text */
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
