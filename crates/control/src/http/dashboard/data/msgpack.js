// Converts a MessagePack document to JSON for display (https://msgpack.org, "Formats").

import { decode, toArray, toText } from "../bytes.js";

/** @typedef {import("../bytes.js").Bytes} Bytes */

const DEPTH_MAX = 64;
const CONSTANTS = new Map([
  [0xc0, "null"],
  [0xc2, "false"],
  [0xc3, "true"],
]);
/** The numeric types from 0xca on, each with its name in `DataView` and its length. */
const NUMBERS = [
  ["Float32", 4],
  ["Float64", 8],
  ["Uint8", 1],
  ["Uint16", 2],
  ["Uint32", 4],
  ["BigUint64", 8],
  ["Int8", 1],
  ["Int16", 2],
  ["Int32", 4],
  ["BigInt64", 8],
];

/** @type {(bytes: Bytes) => boolean} Tests for a map or an array. Any byte may start a scalar. */
export const resemblesMessagePack = (bytes) => /^[\x80-\x9f\xdc-\xdf]/.test(bytes);

/** @type {(bytes: Bytes) => string | null} Returns `null` unless the bytes are one document. */
export function messagePackToJson(bytes) {
  if (!resemblesMessagePack(bytes)) return null;
  try {
    const reader = new Reader(bytes);
    const json = reader.value(0);
    return reader.at === bytes.length ? json : null;
  } catch (error) {
    if (error instanceof RangeError) return null;
    throw error;
  }
}

/** Each value takes at least a byte, so the work is linear whatever the counts claim. */
class Reader {
  at = 0;

  /** @param {Bytes} bytes */
  constructor(bytes) {
    this.bytes = bytes;
    this.view = new DataView(toArray(bytes).buffer);
  }

  /** @type {(depth: number) => string} */
  value(depth) {
    const type = this.#unsigned(0);
    if (depth > DEPTH_MAX || type === 0xc1) throw new RangeError();
    if (type < 0x80) return String(type);
    if (type < 0x90) return this.#map(type - 0x80, depth + 1);
    if (type < 0xa0) return this.#array(type - 0x90, depth + 1);
    if (type < 0xc0) return this.#text(type - 0xa0);
    if (type < 0xc4) return CONSTANTS.get(type);
    if (type < 0xc7) return this.#text(this.#unsigned(type - 0xc4));
    if (type < 0xca) return this.#extension(this.#unsigned(type - 0xc7));
    if (type < 0xd4) return String(this.#number(...NUMBERS[type - 0xca]));
    if (type < 0xd9) return this.#extension(2 ** (type - 0xd4));
    if (type < 0xdc) return this.#text(this.#unsigned(type - 0xd9));
    if (type < 0xde) return this.#array(this.#unsigned(type - 0xdb), depth + 1);
    if (type < 0xe0) return this.#map(this.#unsigned(type - 0xdd), depth + 1);
    return String(type - 0x100);
  }

  /** Returns the position of the next `len` bytes, and moves past them. */
  #take(len) {
    this.at += len;
    if (this.at > this.bytes.length) throw new RangeError();
    return this.at - len;
  }

  #number(name, len) {
    return this.view[`get${name}`](this.#take(len));
  }

  #unsigned(lenLog2) {
    return this.#number(`Uint${8 << lenLog2}`, 1 << lenLog2);
  }

  #text(len) {
    const bytes = this.bytes.slice(this.#take(len), this.at);
    return JSON.stringify(decode(bytes) ?? toText(bytes));
  }

  #extension(len) {
    return `{"extension":${this.#number("Int8", 1)},"data":${this.#text(len)}}`;
  }

  #array(count, depth) {
    const items = [];
    while (items.length < count) items.push(this.value(depth));
    return `[${items.join()}]`;
  }

  #map(count, depth) {
    const pairs = [];
    while (pairs.length < count) pairs.push(`${this.value(depth)}:${this.value(depth)}`);
    return `{${pairs.join()}}`;
  }
}
