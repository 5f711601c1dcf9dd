// Runs Redis commands over HTTP. All strings in arguments and replies are `Bytes`.

import { noResponse, send } from "../api.js";
import { fromJson, isPrintableAscii } from "../bytes.js";
import { may } from "../store.js";

/** @typedef {import("../bytes.js").Bytes} Bytes */
/** @typedef {(Bytes | number | bigint)[]} Command */
/** @typedef {Bytes | Truncated | number | bigint | null | {error: string} | Reply[]} Reply */
/** @typedef {{truncate?: number, signal?: AbortSignal, timeoutMs?: number}} Options */

/** The longest value that is loaded whole, and so the longest that can be edited. */
export const VALUE_LEN_MAX = 256 * 1024;
/** The start of an integer that a JavaScript number may not represent, in JSON. */
const LONG_INTEGER = /[:,[]-?\d{16}/;

/** The start of a string that is longer than the `truncate` option. */
export class Truncated {
  /** @type {(head: Bytes, length: number)} */
  constructor(head, length) {
    this.head = head;
    this.length = length;
  }
}

/** @type {(value: Bytes | Truncated) => Bytes} */
export const headOf = (value) => (value instanceof Truncated ? value.head : value);

/** @type {(namespace: string, rest: string) => string} */
export const pathIn = (namespace, rest) => `ns/${encodeURIComponent(namespace)}/${rest}`;

/** @type {(namespace: string, command: Command, options?: Options) => Promise<Reply>} */
export const run = (namespace, command, options) =>
  post(namespace, { command: command.map(encode) }, options);

/** @type {(namespace: string, commands: Command[], options?: Options) => Promise<Reply[]>} */
export const transact = (namespace, commands, options) =>
  post(namespace, { transaction: commands.map((command) => command.map(encode)) }, options);

/**
 * Runs reads of one key, in one request if the user may send transactions.
 * @type {(namespace: string, commands: Command[]) => Promise<Reply[]>}
 */
export async function readAll(namespace, commands) {
  if (!may("multi", "exec")) return Promise.all(commands.map((it) => run(namespace, it)));
  const replies = await transact(namespace, commands);
  const failed = replies.find((reply) => reply?.error);
  if (failed) throw new Error(failed.error);
  return replies;
}

/** @type {(reply: Reply[]) => [Reply, Reply][]} Splits a flat array into pairs. */
export const pairsOf = (reply) =>
  Array.from({ length: reply.length / 2 }, (_, idx) => reply.slice(2 * idx, 2 * idx + 2));

/** @type {(reply: Reply[]) => Record<string, Reply>} Reads an array of names and values. */
export const fieldsOf = (reply) => Object.fromEntries(pairsOf(reply));

async function post(namespace, json, { truncate, ...options } = {}) {
  const path = pathIn(namespace, truncate ? `commands?truncate=${truncate}` : "commands");
  const response = await send(path, { method: "POST", json, ...options });
  return decode(parse(await response.text().catch(noResponse)).result);
}

function encode(arg) {
  const bytes = String(arg);
  return isPrintableAscii(bytes) ? bytes : { b64: btoa(bytes) };
}

/** Parses JSON, and wraps each long integer in an object, which keeps all of its digits. */
function parse(text) {
  if (!LONG_INTEGER.test(text)) return JSON.parse(text);
  let isInString = false;
  const wrap = (token) => {
    if (token === '"') isInString = !isInString;
    return isInString || token.length < 16 ? token : `{"integer":"${token}"}`;
  };
  return JSON.parse(text.replace(/\\.|"|-?\d{16,}/g, wrap));
}

function decode(json) {
  if (Array.isArray(json)) return json.map(decode);
  if (json === null || typeof json === "number" || json.error !== undefined) return json;
  if (json.integer) return BigInt(json.integer);
  return json.head === undefined ? fromJson(json) : new Truncated(fromJson(json.head), json.length);
}
