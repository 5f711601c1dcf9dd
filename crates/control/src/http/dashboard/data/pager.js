// Reads a value one page at a time, and keeps only the current page.

import { h } from "../dom.js";
import { update } from "../store.js";
import { empty, failure, pageButtons } from "../widgets.js";

/** @typedef {import("../dom.js").Content} Content */

/** @template {{next: unknown}} Page `next` is the cursor of the following page, or `null`. */
export class Pager {
  /** @type {Page | null} */
  page = null;
  error = null;
  /** The cursors that lead to the current page. That of the first is `undefined`. */
  #cursors = [undefined];
  /** @type {AbortController | null} Set while a page is loading. */
  #abort = null;

  /** @param {(cursor: any, signal: AbortSignal) => Promise<Page>} read */
  constructor(read) {
    this.read = read;
  }

  reload() {
    return this.#load(this.#cursors);
  }

  restart() {
    this.page = null;
    return this.#load([undefined]);
  }

  /** Abandons the request for a page. */
  stop() {
    this.#abort?.abort();
  }

  /**
   * @param {(page: Page) => Content} view
   * @param {(page: Page, number: number) => string} position
   */
  view(view, position) {
    const [cursors, { page, error }] = [this.#cursors, this];
    if (!page) return error ? failure(error) : empty("Loading…");
    const previous = cursors.length > 1 && (() => this.#load(cursors.slice(0, -1)));
    const next = page.next !== null && (() => this.#load([...cursors, page.next]));
    return [
      h("div.stack", { key: cursors.length, "aria-busy": this.#abort !== null }, view(page)),
      pageButtons(position(page, cursors.length), previous, next),
      error && failure(error),
    ];
  }

  async #load(cursors) {
    this.stop();
    this.#abort = new AbortController();
    const { signal } = this.#abort;
    update(this, { error: null });
    const result = await this.read(cursors.at(-1), signal).then(
      (page) => ({ page }),
      (error) => ({ error }),
    );
    if (signal.aborted) return;
    this.#abort = null;
    if (result.page) this.#cursors = cursors;
    update(this, result);
  }
}
