// The text of the console, in the style of redis-cli: command lines, replies and syntax.

import { fromHex, fromText, toEscaped } from "../bytes.js";
import * as format from "../format.js";
import { fieldsOf, headOf, Truncated } from "./commands.js";

/** @typedef {import("../bytes.js").Bytes} Bytes */

/** One argument: in double quotes, in single quotes, or bare. */
const ARGUMENT = /[ \t]*(?:"((?:[^"\\]|\\.)*)"|'((?:[^'\\]|\\.)*)'|([^ \t"'][^ \t]*))(?=[ \t]|$)/sy;
const ESCAPES = { n: "\n", r: "\r", t: "\t", b: "\b", a: "\x07" };
/** A reply is cut off after this many lines or characters. */
const LINES_MAX = 1000;
const TEXT_LEN_MAX = 128 * 1024;

/** @type {(line: string) => Bytes[]} Splits a line into arguments. Throws if a quote is open. */
export function parseLine(line) {
  const [bytes, args] = [fromText(line.trim()), []];
  ARGUMENT.lastIndex = 0;
  while (ARGUMENT.lastIndex < bytes.length) {
    const match = ARGUMENT.exec(bytes);
    if (!match) throw new Error("Close each quote, and put a space after it.");
    const [, double, single, bare] = match;
    args.push(bare ?? single?.replaceAll("\\'", "'") ?? unescaped(double));
  }
  return args;
}

const unescaped = (bytes) =>
  bytes.replace(/\\(?:x([\da-fA-F]{2})|(.))/gs, (_, digits, char) =>
    digits ? fromHex(digits) : (ESCAPES[char] ?? char),
  );

/** @type {(reply: import("./commands.js").Reply) => string} */
export function replyText(reply) {
  // A report such as that of `INFO` reads better without quotes.
  if (typeof reply === "string" && reply.endsWith("\n") && /^[ -~\r\n]*$/.test(reply)) {
    return reply.replaceAll("\r\n", "\n").trimEnd();
  }
  const lines = [];
  let len = 0;
  for (const line of linesOf(reply, "", "")) {
    if (lines.length === LINES_MAX || len > TEXT_LEN_MAX) {
      lines.push(`(cut off: the reply has ${format.plural(reply.length, "element")})`);
      break;
    }
    lines.push(line);
    len += line.length;
  }
  return lines.join("\n");
}

function* linesOf(reply, firstIndent, indent) {
  if (!Array.isArray(reply) || reply.length === 0) {
    yield firstIndent + scalarText(reply);
    return;
  }
  const width = String(reply.length).length;
  for (const [idx, element] of reply.entries()) {
    const label = `${String(idx + 1).padStart(width)}) `;
    yield* linesOf(element, (idx ? indent : firstIndent) + label, indent + " ".repeat(width + 2));
  }
}

function scalarText(reply) {
  if (reply === null) return "(nil)";
  if (Array.isArray(reply)) return "(empty array)";
  if (typeof reply === "number" || typeof reply === "bigint") return `(integer) ${reply}`;
  if (reply.error !== undefined) return `(error) ${reply.error}`;
  const text = toEscaped(headOf(reply)).replaceAll('"', '\\"').replaceAll("\n", "\\n");
  return reply instanceof Truncated ? `"${text}"… (${format.bytes(reply.length)})` : `"${text}"`;
}

/** @type {(args: import("./commands.js").Reply[]) => string} Takes those of `COMMAND DOCS`. */
export const syntaxText = (args) => args.map(argumentText).join(" ");

function argumentText(reply) {
  const { name, type, token, flags = [], arguments: parts = [] } = fieldsOf(reply);
  const isOptional = flags.includes("optional");
  let text = type === "pure-token" ? "" : name;
  if (type === "block") text = syntaxText(parts);
  if (type === "oneof") text = parts.map(argumentText).join("|");
  if (flags.includes("multiple")) text += " …";
  text = [token, text].filter(Boolean).join(" ");
  return isOptional ? `[${text}]` : text;
}
