// Deletes the keys of a search, after a preview.

import { ApiError, pause, request } from "../api.js";
import { toUrl } from "../bytes.js";
import { openDialog } from "../dialog.js";
import { h } from "../dom.js";
import * as format from "../format.js";
import { may, mayManage } from "../store.js";
import { facts, note } from "../widgets.js";
import { pathIn, run } from "./commands.js";
import { keyName } from "./inspection.js";
import { Scanner } from "./search.js";
import { Sweep } from "./sweep.js";

const PREVIEW_KEYS = 100;
/** The keys in one batch, and their total length in bytes. */
const BATCH_KEYS = 1000;
const BATCH_LEN_MAX = 1024 * 1024;
const POLL_MS = 300;

/**
 * Shows what a finished search would delete.
 * @param {import("./search.js").Search} search
 * @param {(deletion: Deletion) => void} onStart
 */
export function previewDeletion(search, onStart) {
  const { query, scanner, keys, count, isListed } = search;
  const shown = keys.slice(0, PREVIEW_KEYS);
  const scope = isListed
    ? "Only the keys that the search found are deleted."
    : "Matching keys that were written after the search are deleted too.";
  const body = [
    facts({
      Namespace: query.namespace,
      Pattern: h("code", {}, keyName(scanner.glob)),
      Type: query.type ?? "any",
    }),
    h("pre.scroll", {}, shown.map(keyName).join("\n")),
    count > shown.length && note(`And ${format.count(count - shown.length)} more.`),
    h("p.callout.critical", {}, `${scope} This cannot be undone.`),
  ];
  openDialog({
    title: `Delete ${format.plural(count, "key")}?`,
    body: () => body,
    verb: "Delete",
    isDestructive: true,
    async run() {
      const isPrefix = scanner.prefix !== null && !query.type;
      const isOnNode = !isListed && isPrefix && may("flushdb", "info");
      onStart(isOnNode ? await NodeDeletion.start(search) : new BrowserDeletion(search));
    },
  });
}

class Deletion extends Sweep {
  deletedCount = 0;
  deniedCount = 0;
  isCanceled = false;

  /** @param {import("./search.js").Search} search */
  constructor({ query, scanner }) {
    super();
    this.namespace = query.namespace;
    this.glob = scanner.glob;
  }

  /** Names the pattern and the namespace, because the user may have chosen others since. */
  summary() {
    const scope = `${keyName(this.glob)} in ${this.namespace}${this.isCanceled ? ", canceled" : ""}`;
    const denied = `, ${format.count(this.deniedCount)} kept for lack of permission`;
    const deleted = `${format.plural(this.deletedCount, "key")} deleted`;
    return `${scope}: ${deleted}${this.deniedCount ? denied : ""}`;
  }
}

/** Sends the keys in batches: those of the search if it has kept all, or else of a new scan. */
class BrowserDeletion extends Deletion {
  #scanner;
  /** The keys to delete before `#next` becomes the position. */
  #pending = [];
  #next;
  #listedCount;

  constructor(search) {
    super(search);
    const { query, keys, isListed } = search;
    if (!isListed) {
      this.#scanner = new Scanner(query);
      return;
    }
    this.#pending = [...keys];
    this.#next = { cursor: null, progress: 1 };
    this.#listedCount = keys.length;
  }

  async step(signal) {
    if (this.#pending.length === 0) {
      const { keys, ...next } = await this.#scanner.page(this.cursor, signal);
      [this.#pending, this.#next] = [keys, next];
    } else {
      let len = 0;
      const fits = (key) => {
        len += key.length;
        return len <= BATCH_LEN_MAX;
      };
      const batch = this.#pending.slice(-BATCH_KEYS).reverse().filter(fits);
      // Stopping does not abort this request, so that its keys are counted.
      await this.#delete(batch);
      this.#pending.length -= batch.length;
      if (this.#listedCount) this.progress = 1 - this.#pending.length / this.#listedCount;
    }
    if (this.#pending.length === 0) Object.assign(this, this.#next);
  }

  /** Unlike one `DEL`, a batch goes on after a key that the user may not delete. */
  async #delete(keys) {
    const ns = this.namespace;
    const operations = keys
      .filter((key) => key !== "")
      .map((key) => ({ op: "delete", ns, key_b64: btoa(key), strict: true }));
    const { results } = await request("batch", { method: "POST", json: { operations } });
    // A batch cannot name the empty key.
    if (keys.includes("")) results.push({ status: await deleteEmptyKey(ns) });
    const countOf = (status) => results.filter((it) => it.status === status).length;
    this.deletedCount += countOf(204);
    const failed = results.find(({ status }) => ![204, 403, 404].includes(status));
    if (failed) throw new ApiError(failed.status, failed.problem ?? {});
    this.deniedCount += countOf(403);
  }
}

/** Returns the status that a batch would give. */
const deleteEmptyKey = (namespace) =>
  run(namespace, ["DEL", ""]).then(
    (count) => (count ? 204 : 404),
    (error) => (error.status === 403 ? 403 : Promise.reject(error)),
  );

/** Follows an operation of the node, which is faster and goes on if the tab closes. */
class NodeDeletion extends Deletion {
  #path;

  static async start(search) {
    const [{ query }, { prefix }] = [search, search.scanner];
    const path = pathIn(query.namespace, `keys?${prefix ? `prefix=${toUrl(prefix)}` : "all=true"}`);
    const headers = { prefer: "respond-async" };
    const { id } = await request(path, { method: "DELETE", headers });
    const deletion = new NodeDeletion(search);
    deletion.#path = `cluster/operations/${encodeURIComponent(id)}`;
    return deletion;
  }

  get canStop() {
    return mayManage() || !this.isRunning;
  }

  async step(signal) {
    await pause(POLL_MS);
    const { state, deleted, slots_done, slots_total } = await request(this.#path, { signal });
    this.deletedCount = deleted;
    this.progress = slots_done / slots_total;
    this.isCanceled = state === "cancelled";
    if (state !== "running") this.cursor = null;
  }

  stop() {
    request(this.#path, { method: "DELETE" }).catch((error) => {
      if (error.code !== "operation-ended") this.error = error;
    });
  }
}
