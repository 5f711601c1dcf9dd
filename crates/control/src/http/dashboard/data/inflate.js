// Decompresses the start of a value that its client has stored with gzip or zlib.

import { fromArray, toArray } from "../bytes.js";
import { VALUE_LEN_MAX } from "./commands.js";

/** @typedef {import("../bytes.js").Bytes} Bytes */

/** The browser inflates each piece whole, to up to a thousand times its length. */
const PIECE_LEN = 256;

/** @type {(bytes: Bytes) => "gzip" | "zlib" | null} Reads the header (RFC 1952, RFC 1950). */
export function compressionOf(bytes) {
  if (bytes.startsWith("\x1f\x8b\x08")) return "gzip";
  const header = bytes.charCodeAt(0) * 256 + bytes.charCodeAt(1);
  return bytes[0] === "x" && header % 31 === 0 && !(header & 0x20) ? "zlib" : null;
}

/**
 * Returns at most `VALUE_LEN_MAX` bytes, or `null` if the data is invalid.
 * @param {Bytes} bytes
 * @param {boolean} isPart Whether the value goes on after `bytes`.
 * @returns {Promise<{bytes: Bytes, isPart: boolean} | null>}
 */
export async function inflate(bytes, isPart) {
  let at = 0;
  const source = new ReadableStream({
    pull(controller) {
      if (at < bytes.length) controller.enqueue(toArray(bytes.slice(at, at + PIECE_LEN)));
      else controller.close();
      at += PIECE_LEN;
    },
  });
  const format = compressionOf(bytes) === "gzip" ? "gzip" : "deflate";
  const reader = source.pipeThrough(new DecompressionStream(format)).getReader();
  let output = "";
  try {
    while (output.length <= VALUE_LEN_MAX) {
      const { done, value } = await reader.read();
      if (done) return { bytes: output, isPart: false };
      output += fromArray(value);
    }
    await reader.cancel();
  } catch {
    if (!isPart || !output) return null;
  }
  return { bytes: output.slice(0, VALUE_LEN_MAX), isPart: true };
}
