// A pass over a namespace in short requests, which shows its progress and can stop and continue.

import { withRetries } from "../api.js";
import { h } from "../dom.js";
import * as format from "../format.js";
import { redraw, update } from "../store.js";
import { button, failure, note } from "../widgets.js";

/**
 * A subclass defines `step(signal)`, which makes one request, advances `cursor` and `progress`, and
 * is safe to repeat after an error.
 */
export class Sweep {
  /** @type {string | null} `null` at the end. */
  cursor = "0";
  /** From 0 to 1. */
  progress = 0;
  stepCount = 0;
  error = null;
  /** @type {AbortController | null} Set until the last step has returned. */
  #abort = null;

  get isRunning() {
    return this.#abort?.signal.aborted === false;
  }

  get isDone() {
    return this.cursor === null;
  }

  /** Runs to the end, or pauses after `stepsMax` steps. */
  async run(stepsMax = Infinity) {
    if (this.#abort) return;
    this.#abort = new AbortController();
    const { signal } = this.#abort;
    update(this, { error: null });
    try {
      for (let count = 0; count < stepsMax && !this.isDone; count++) {
        await withRetries(() => this.step(signal), signal);
        update(this, { stepCount: this.stepCount + 1 });
      }
    } catch (error) {
      if (!signal.aborted) this.error = error;
    }
    this.#abort = null;
    this.onPause?.();
    redraw();
  }

  stop() {
    this.#abort?.abort();
    redraw();
  }

  /**
   * Shows the progress, and the button that stops or continues.
   * @param {string} name The activity, such as `Search`.
   * @param {string} summary The result so far.
   */
  status(name, summary) {
    const { isDone, isRunning, progress, error } = this;
    const percent = format.percent(Math.floor(progress * 100) / 100);
    const text = isDone ? summary : `${summary} so far, ${isRunning ? "" : "paused "}at ${percent}`;
    const toggle = isRunning ? () => this.stop() : () => this.run();
    return [
      h(
        "div.row.sweep",
        {},
        note(text),
        !isDone && this.canStop !== false && button(isRunning ? "Stop" : "Continue", toggle),
      ),
      !isDone && h("progress", { max: 1, value: progress, "aria-label": name }),
      error && failure(error),
    ];
  }
}
