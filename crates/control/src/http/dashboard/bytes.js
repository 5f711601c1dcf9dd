// Converts keys and values, which are arbitrary bytes, between JSON, URLs and readable text.

/** @typedef {string} Bytes A string with one character per byte, as `atob` returns. */

/** A run of well-formed multi-byte characters (RFC 3629, section 4), or any other high byte. */
const NON_ASCII = new RegExp(
  `((?:${[
    "[\xc2-\xdf][\x80-\xbf]",
    "(?:\xe0[\xa0-\xbf]|[\xe1-\xec\xee\xef][\x80-\xbf]|\xed[\x80-\x9f])[\x80-\xbf]",
    "(?:\xf0[\x90-\xbf]|[\xf1-\xf3][\x80-\xbf]|\xf4[\x80-\x8f])[\x80-\xbf]{2}",
  ].join("|")}){1,1024})|[\x80-\xff]`,
  "g",
);
const INVISIBLE = /(?![\n\t])[\p{Cc}\p{Cf}]/gu;
const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/** @type {(byte: Bytes) => string} */
export const hex = (byte) => byte.charCodeAt(0).toString(16).padStart(2, "0");

const escaped = (bytes) => Array.from(bytes, (byte) => `\\x${hex(byte)}`).join("");

/** @type {(digits: string) => Bytes} */
export const fromHex = (digits) => String.fromCharCode(Number.parseInt(digits, 16));

/** @type {(bytes: Bytes) => boolean} */
export const isPrintableAscii = (bytes) => !/[^ -~]/.test(bytes);

/** @type {(bytes: Bytes) => Uint8Array} */
export const toArray = (bytes) => Uint8Array.from(bytes, (byte) => byte.charCodeAt(0));

/** @type {(array: Uint8Array) => Bytes} */
export const fromArray = (array) => Array.from(array, (byte) => String.fromCharCode(byte)).join("");

/** @type {(text: string) => Bytes} */
export const fromText = (text) =>
  isPrintableAscii(text) ? text : fromArray(new TextEncoder().encode(text));

/** @type {(json: string | {b64: string}) => Bytes} */
export const fromJson = (json) => (typeof json === "string" ? fromText(json) : atob(json.b64));

/** @type {(row: {key?: string, key_b64?: string}) => Bytes} */
export const keyOf = (row) => (row.key_b64 ? atob(row.key_b64) : fromText(row.key));

/** @type {(bytes: Bytes) => string} */
export const toUrl = (bytes) => bytes.replace(/[^\w-]/g, (byte) => `%${hex(byte)}`);

/** @type {(bytes: Bytes) => string | null} Returns `null` unless the bytes are UTF-8. */
export function decode(bytes) {
  try {
    return decoder.decode(toArray(bytes));
  } catch {
    return null;
  }
}

/** @type {(text: string) => string} Shows control and formatting characters as `\xNN`. */
export const visible = (text) => text.replace(INVISIBLE, (char) => escaped(fromText(char)));

/** @type {(bytes: Bytes) => string} Decodes UTF-8, and shows all other bytes as `\xNN`. */
export const toText = (bytes) =>
  visible(bytes.replace(NON_ASCII, (byte, run) => (run ? decode(run) : escaped(byte))));

/** @type {(bytes: Bytes) => boolean} Returns whether a text field preserves the bytes. */
export const isPlainText = (bytes) => toText(bytes) === decode(bytes);

/** @type {(bytes: Bytes) => string} Like `toText`, but `fromEscaped` reverses it. */
export const toEscaped = (bytes) => toText(bytes.replaceAll("\\", "\\\\"));

/** @type {(text: string) => Bytes} Throws if a backslash starts neither `\\` nor `\xNN`. */
export const fromEscaped = (text) =>
  fromText(text).replace(/\\(?:x([\da-fA-F]{2})|(\\))?/g, (_, digits, backslash) => {
    if (!digits && !backslash) throw new Error("Write a byte as \\xNN, and a backslash as \\\\.");
    return backslash ?? fromHex(digits);
  });

/** @type {(bytes: Bytes, lenMax: number) => string} Returns about `lenMax` bytes as text. */
export function excerpt(bytes, lenMax) {
  if (bytes.length <= lenMax) return toText(bytes);
  // The last character may be incomplete.
  return `${toText(bytes.slice(0, lenMax).replace(/[\xc2-\xf4][\x80-\xbf]{0,2}$/, ""))}…`;
}
