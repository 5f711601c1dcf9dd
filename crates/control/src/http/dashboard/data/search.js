// Finds keys with `SCAN`. A search counts all matches, but keeps only the first for display.

import { map } from "../store.js";
import { run } from "./commands.js";
import { parsePattern } from "./pattern.js";
import { Sweep } from "./sweep.js";

/** @typedef {import("../bytes.js").Bytes} Bytes */
/** @typedef {{namespace: string, text: string, type: string | null}} Query */

/** The keys that a search keeps, and their total length in bytes. */
const LISTED_MAX = 10_000;
const LISTED_LEN_MAX = 4 * 1024 * 1024;
/** The same for those that it remembers, because a scan repeats keys while a database moves. */
const SEEN_MAX = 100_000;
const SEEN_LEN_MAX = 8 * 1024 * 1024;
/** The keys that each node examines for one request, which adapts to take about `STEP_MS`. */
const COUNT_FIRST = 1000;
const COUNT_MAX = 16_000;
const STEP_MS = 250;
/** A cursor is a slot and a position within it. */
const SLOT_SPAN = 2 ** 26;
const CURSOR_SPAN = 2 ** 40;

/** Reads the pages of one query. */
export class Scanner {
  #count = COUNT_FIRST;

  /** @param {Query} query */
  constructor(query) {
    this.query = query;
    Object.assign(this, parsePattern(query.text));
  }

  /** @returns {Promise<{keys: Bytes[], cursor: string | null, progress: number}>} */
  async page(cursor, signal) {
    const { namespace, type } = this.query;
    const filters = ["MATCH", this.glob, ...(type ? ["TYPE", type] : [])];
    const startedAt = performance.now();
    try {
      const command = ["SCAN", cursor, "COUNT", this.#count, ...filters];
      const [next, keys] = await run(namespace, command, { signal });
      const factor = performance.now() - startedAt < STEP_MS ? 2 : 0.75;
      const countMin = Math.min(this.#count, COUNT_FIRST);
      this.#count = Math.min(Math.max(Math.round(this.#count * factor), countMin), COUNT_MAX);
      if (next === "0") return { keys, cursor: null, progress: 1 };
      const span = Object.hasOwn(map.data?.home_slots ?? {}, namespace) ? SLOT_SPAN : CURSOR_SPAN;
      return { keys, cursor: next, progress: (Number(next) % span) / span };
    } catch (error) {
      if (error.code !== "reply-too-large" || this.#count === 1) throw error;
      this.#count = Math.ceil(this.#count / 8);
      return this.page(cursor, signal);
    }
  }
}

export class Search extends Sweep {
  /** @type {Bytes[]} Sorted whenever the list stops growing. */
  keys = [];
  count = 0;
  #keysLen = 0;
  /** @type {Set<Bytes>} */
  #seen = new Set();
  #seenLen = 0;

  /** @param {Query} query */
  constructor(query) {
    super();
    this.query = query;
    this.scanner = new Scanner(query);
  }

  /** Whether `keys` has every match so far. */
  get isListed() {
    return this.keys.length === this.count;
  }

  async step(signal) {
    const { keys: found, cursor, progress } = await this.scanner.page(this.cursor, signal);
    const keys = found.filter((key) => this.#noteIfNew(key));
    const wasListed = this.isListed;
    for (const key of keys) {
      if (this.keys.length >= LISTED_MAX || this.#keysLen >= LISTED_LEN_MAX) break;
      this.keys.push(key);
      this.#keysLen += key.length;
    }
    Object.assign(this, { cursor, progress, count: this.count + keys.length });
    if (wasListed && !this.isListed) this.keys.sort();
  }

  /** @param {Bytes} key */
  #noteIfNew(key) {
    if (this.#seen.has(key)) return false;
    if (this.#seen.size < SEEN_MAX && this.#seenLen < SEEN_LEN_MAX) {
      this.#seen.add(key);
      this.#seenLen += key.length;
    }
    return true;
  }

  onPause() {
    this.keys.sort();
  }
}
