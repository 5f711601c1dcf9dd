// Shows bytes as text, as an indented document or as a hex dump, decompressed if possible.

import { decode, hex, toText, visible } from "../bytes.js";
import { h, memoize } from "../dom.js";
import { bytes as formatLength } from "../format.js";
import { update } from "../store.js";
import { choice, note } from "../widgets.js";
import { compressionOf, inflate } from "./inflate.js";
import { messagePackToJson, resemblesMessagePack } from "./msgpack.js";

/** @typedef {import("../bytes.js").Bytes} Bytes */

const JSON_TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s{}[\],:]+/g;
/** Deeper levels are not indented further, which bounds the length of the text. */
const INDENT_LEVELS_MAX = 16;
/** Longer documents are shown without colors, which take an element for each token. */
const COLORED_TOKENS_MAX = 10_000;
const HEX_ROW_LEN = 16;
const STORED = "As stored";
/** Text that has a larger share of escapes than this is first shown as a hex dump. */
const ESCAPED_SHARE_MAX = 0.5;

/** Holds the user's choice of a format. */
export class ValueView {
  /** @type {string | null} By default the format that suits the value. */
  format = null;
  #formatsOf = memoize(formatsOf);
  #render = memoize(render);
  #inflation = memoize(startInflation);

  /**
   * @param {Bytes} bytes
   * @param {{offset?: number, isPart?: boolean, tools?: import("../dom.js").Content}} options
   */
  view(bytes, { offset = 0, isPart = false, tools } = {}) {
    const inflated = offset === 0 && this.#inflation(bytes, isPart).result;
    const shown = inflated || { bytes, isPart };
    const { all, best } = this.#formatsOf(shown.bytes, shown.isPart);
    const formats = inflated ? [...all, STORED] : all;
    const format = formats.includes(this.format) ? this.format : best;
    const choose = (format) => update(this, { format });
    return [
      h("div.row.spread", {}, choice("Format", formats, format, choose), tools),
      inflated && format !== STORED && describeInflation(bytes, inflated),
      format === STORED ? this.#render(bytes, "Hex", 0) : this.#render(shown.bytes, format, offset),
    ];
  }
}

/** @type {(bytes: Bytes) => boolean} A quick test that the bytes may be a JSON document. */
const resemblesJson = (bytes) => /^\s*[{[]/.test(bytes);

/** @type {(bytes: Bytes) => boolean} A quick test that a view may show more than their text. */
export const mayBeEncoded = (bytes) =>
  resemblesJson(bytes) || resemblesMessagePack(bytes) || compressionOf(bytes) !== null;

function startInflation(bytes, isPart) {
  const state = { result: null };
  if (compressionOf(bytes)) inflate(bytes, isPart).then((result) => update(state, { result }));
  return state;
}

function describeInflation(stored, { bytes, isPart }) {
  const length = `${isPart ? "the first " : ""}${formatLength(bytes.length)}`;
  return note(`Decompressed from ${compressionOf(stored)}: ${length}.`);
}

function formatsOf(bytes, isPart) {
  if (!isPart && messagePackToJson(bytes) !== null) {
    return { all: ["MessagePack", "Text", "Hex"], best: "MessagePack" };
  }
  if (!isPart && resemblesJson(bytes) && isJson(decode(bytes))) {
    return { all: ["JSON", "Text", "Hex"], best: "JSON" };
  }
  const sample = bytes.slice(0, 1024);
  const isBinary = toText(sample).length > sample.length * (1 + 3 * ESCAPED_SHARE_MAX);
  return { all: ["Text", "Hex"], best: isBinary ? "Hex" : "Text" };
}

function isJson(text) {
  try {
    return JSON.parse(text) !== null;
  } catch {
    return false;
  }
}

function render(bytes, format, offset) {
  const props = { key: format, tabindex: 0 };
  if (format === "Hex") return h("pre.scroll.hex", props, hexDump(bytes, offset));
  if (format === "MessagePack") return h("pre.scroll", props, indented(messagePackToJson(bytes)));
  return h("pre.scroll", props, format === "JSON" ? indented(decode(bytes)) : toText(bytes));
}

function hexDump(bytes, offset) {
  const rows = [];
  for (let at = 0; at < bytes.length; at += HEX_ROW_LEN) {
    const row = bytes.slice(at, at + HEX_ROW_LEN);
    const address = (offset + at).toString(16).padStart(8, "0");
    const digits = Array.from(row, hex).join(" ");
    rows.push(`${address}  ${digits.padEnd(3 * HEX_ROW_LEN)} ${row.replace(/[^ -~]/g, ".")}`);
  }
  return rows.join("\n");
}

/** Changes only the white space. Parsing would round long numbers and drop repeated names. */
function indented(json) {
  const tokens = json.match(JSON_TOKEN);
  const isColored = tokens.length <= COLORED_TOKENS_MAX;
  let depth = 0;
  const lineBreak = (step) => {
    depth += step;
    return `\n${"  ".repeat(Math.min(depth, INDENT_LEVELS_MAX))}`;
  };
  const parts = tokens.map((token, idx) => {
    if (token === "{" || token === "[") return token + lineBreak(1);
    if (token === "}" || token === "]") return lineBreak(-1) + token;
    if (token === ",") return token + lineBreak(0);
    if (token === ":") return ": ";
    if (resemblesJson(token)) return token[0] + token.at(-1);
    const kind = tokens[idx + 1] === ":" ? "name" : token[0] === '"' ? "string" : "literal";
    return isColored ? h(`span.json-${kind}`, {}, visible(token)) : visible(token);
  });
  return isColored ? parts : parts.join("");
}
