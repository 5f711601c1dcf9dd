// The selected key: its type, size, TTL and location, and the user's permissions on it.

import { refusal, request } from "../api.js";
import { excerpt, toUrl } from "../bytes.js";
import { h } from "../dom.js";
import * as format from "../format.js";
import { update } from "../store.js";
import { button } from "../widgets.js";
import { readAll, run } from "./commands.js";

/** @typedef {import("../bytes.js").Bytes} Bytes */

const NAME_LEN_MAX = 200;

/** The command that measures each type, and the unit of its result. */
export const TYPES = {
  string: { measure: "strlen", unit: "byte" },
  hash: { measure: "hlen", unit: "field" },
  list: { measure: "llen", unit: "element" },
  set: { measure: "scard", unit: "member" },
  zset: { measure: "zcard", unit: "member" },
  stream: { measure: "xlen", unit: "entry" },
};

/** Dispatches `edit` with the `namespace` and `key` that the user has changed, and `isNew`. */
export const edits = new EventTarget();

/** @type {{current: Inspection | null}} */
export const selection = { current: null };

export class Inspection {
  /** @type {{type: string, length?: number, memory?: number, expiresAt: number | null} | null} */
  entry = null;
  location = null;
  explanation = null;
  error = null;
  /** The number of completed loads. A viewer reads its page again when this changes. */
  revision = 0;
  #commands = [];
  #loadCount = 0;

  /** @type {(namespace: string, key: Bytes)} */
  constructor(namespace, key) {
    this.namespace = namespace;
    this.key = key;
  }

  /** @type {(...commands: string[]) => boolean} Whether the user may run them on this key. */
  may(...commands) {
    return commands.every((it) => this.#commands.includes(it));
  }

  /** @type {(command: import("./commands.js").Command, options?: object) => Promise<any>} */
  run(command, options) {
    return run(this.namespace, command, options);
  }

  /** Waits for a change to the key, and then shows its state, even if the change failed. */
  async change(pending) {
    try {
      await pending;
    } finally {
      announceEdit(this.namespace, this.key);
      this.load();
    }
  }

  async load() {
    const number = ++this.#loadCount;
    const fields = await this.#read().catch((error) => ({ error, entry: null }));
    if (number === this.#loadCount) update(this, { ...fields, revision: this.revision + 1 });
  }

  async #read() {
    const [ns, key] = [encodeURIComponent(this.namespace), toUrl(this.key)];
    this.#commands = (await request(`permissions?ns=${ns}&key=${key}`)).commands;
    // A URL path cannot carry these keys: browsers resolve dot segments even if they are escaped.
    const isLocatable = this.may("exists") && !["", ".", ".."].includes(this.key);
    const query = (route) => isLocatable && request(`cluster/${route}/${key}?ns=${ns}`);
    const [location, entry] = await Promise.all([query("locate"), this.#readEntry()]);
    // The page is of use without the explanation.
    const explanation = !entry && (await Promise.resolve(query("explain")).catch(() => null));
    return { location, entry, explanation, error: null };
  }

  async #readEntry() {
    if (!this.may("type", "pttl")) throw refusal("This needs TYPE and PTTL on the key.", 403);
    const { namespace, key } = this;
    const type = await this.run(["TYPE", key]);
    if (type === "none") return null;
    const names = ["pttl", TYPES[type]?.measure, "memory|usage"].filter((it) => this.may(it));
    const commands = names.map((name) => [...name.split("|"), key]);
    const replies = await readAll(namespace, commands);
    const reply = (name) => replies[names.indexOf(name)];
    const ttlMs = Number(reply("pttl"));
    if (ttlMs === -2) return null;
    const expiresAt = ttlMs < 0 ? null : Date.now() + ttlMs;
    return { type, expiresAt, length: reply(TYPES[type]?.measure), memory: reply("memory|usage") };
  }
}

/** @type {(namespace: string, key: Bytes) => Promise<void>} Selects a key and shows its page. */
export async function inspect(namespace, key) {
  const current = new Inspection(namespace, key);
  update(selection, { current });
  location.hash = "keys";
  await current.load();
  document.querySelector(".key-name")?.scrollIntoView({ block: "nearest" });
}

export const refreshInspection = () => selection.current?.load();

/** @type {(namespace: string, key: Bytes, options?: {isNew: boolean}) => void} */
export const announceEdit = (namespace, key, options) =>
  edits.dispatchEvent(new CustomEvent("edit", { detail: { namespace, key, ...options } }));

/** @type {(key: Bytes) => string} */
export const keyName = (key) => excerpt(key, NAME_LEN_MAX) || '""';

/** @type {(namespace: string, key: Bytes) => import("../dom.js").Content} */
export const keyButton = (namespace, key) =>
  button(h("code", {}, keyName(key)), () => inspect(namespace, key), {
    class: "plain",
    "aria-current": selection.current?.key === key && selection.current.namespace === namespace,
  });

/** @type {(expiresAt: number | null, never: string) => string} */
export function ttlText(expiresAt, never) {
  if (expiresAt === null) return never;
  const seconds = Math.ceil((expiresAt - Date.now()) / 1000);
  return seconds > 0 ? format.millis(seconds * 1000) : "expired";
}
