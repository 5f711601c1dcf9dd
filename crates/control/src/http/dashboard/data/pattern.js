// The text of search fields: a prefix or a glob pattern, with `\xNN` for any byte.

import { fromHex, fromText, toText } from "../bytes.js";

/** @typedef {import("../bytes.js").Bytes} Bytes */

/** An escape, or a character that is special in a glob. Any other backslash stands for itself. */
const SPECIAL = /\\x([\da-fA-F]{2})|\\([*?[\]\\])|[*?[\\]/g;

const quoted = (bytes) => bytes.replace(/[*?[\]\\]/g, "\\$&");

/** @type {(text: string) => Bytes} Reads the text as one key, without wildcards. */
export const literalOf = (text) =>
  fromText(text).replace(SPECIAL, (char, digits, escaped) =>
    digits ? fromHex(digits) : (escaped ?? char),
  );

/**
 * Reads a pattern. Text without a wildcard is a prefix.
 * @param {string} text
 * @returns {{glob: Bytes, prefix: Bytes | null}} `prefix` is set if it selects the same keys.
 */
export function parsePattern(text) {
  const wildcards = [];
  const glob = fromText(text).replace(SPECIAL, (char, digits, escaped) => {
    if (digits || escaped || char === "\\") return quoted(literalOf(char));
    wildcards.push(char);
    return char;
  });
  if (wildcards.length === 0) return { glob: `${glob}*`, prefix: literalOf(text) };
  const isPrefix = wildcards.length === 1 && wildcards[0] === "*" && /(^|[^\\])\*$/.test(text);
  return { glob, prefix: isPrefix ? literalOf(text.slice(0, -1)) : null };
}

/** @type {(prefix: Bytes) => string} Returns the text that searches for a prefix. */
export const textOfPrefix = (prefix) => toText(quoted(prefix)).replaceAll("\n", "\\x0a");
