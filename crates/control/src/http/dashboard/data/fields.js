// The fields of forms that change data. Reading a field throws if its text is invalid.

import { refusal } from "../api.js";
import { decode, fromEscaped, fromText, isPlainText, toEscaped } from "../bytes.js";
import { h } from "../dom.js";
import { update } from "../store.js";
import { choice, note, textInput } from "../widgets.js";

/** @typedef {import("../bytes.js").Bytes} Bytes */

const UNITS_MS = { ms: 1, s: 1000, m: 60_000, h: 3_600_000, d: 86_400_000 };
const TTL_MS_MAX = 3650 * UNITS_MS.d;

/** Edits arbitrary bytes: as text, or with escapes if a text area would change them. */
export class BytesField {
  hint = null;

  /** @type {(label: string, bytes?: Bytes, rows?: number)} */
  constructor(label, bytes = "", rows = 1) {
    this.label = label;
    this.rows = rows;
    this.#show(bytes, isPlainText(bytes) ? "Text" : "Escaped");
  }

  /** @returns {Bytes} */
  read() {
    try {
      return this.encoding === "Text" ? fromText(this.text) : fromEscaped(this.text);
    } catch (error) {
      throw refusal(`${this.label}: ${error.message}`);
    }
  }

  view() {
    const { label, encoding, text, rows, hint } = this;
    const encodings = choice(`${label} encoding`, ["Text", "Escaped"], encoding, (it) =>
      this.#convert(it),
    );
    const oninput = (event) => update(this, { text: event.target.value, hint: null });
    // Only Shift and Enter starts a new line in a name.
    const onkeydown = (event) => {
      if (rows > 1 || event.key !== "Enter" || event.shiftKey || event.isComposing) return;
      event.preventDefault();
      event.target.form.requestSubmit();
    };
    const props = { "aria-label": label, autocapitalize: "off", spellcheck: "false" };
    return h(
      "div.field",
      {},
      h("div.row.spread", {}, label, encodings),
      h("textarea", { ...props, rows, value: text, oninput, onkeydown }),
      hint ? note(hint) : encoding === "Escaped" && note("\\xNN is a byte, and \\\\ a backslash."),
    );
  }

  #show(bytes, encoding) {
    const text = encoding === "Text" ? decode(bytes) : toEscaped(bytes);
    update(this, { encoding, text, hint: null });
  }

  #convert(encoding) {
    try {
      const bytes = this.read();
      if (encoding === "Escaped" || isPlainText(bytes)) this.#show(bytes, encoding);
      else update(this, { hint: "Binary data and invisible characters need escapes." });
    } catch (error) {
      update(this, { hint: error.message });
    }
  }
}

/** Edits one line, which `parse` converts. */
class LineField {
  constructor(label, text, placeholder, parse) {
    Object.assign(this, { label, text, placeholder, parse });
  }

  read() {
    return this.parse(this.text.trim());
  }

  view() {
    const { label, text, placeholder } = this;
    const change = (text) => update(this, { text });
    return h("label", {}, label, textInput(label, text, change, { placeholder }));
  }
}

/** Reads as milliseconds, or as `null` if it is empty. */
export const ttlField = (placeholder) =>
  new LineField("TTL", "", placeholder, (text) => {
    if (!text) return null;
    const parts = text.replaceAll(" ", "").replace(/^\d+$/, "$&s");
    const terms = Array.from(parts.matchAll(/(\d+)(ms|s|m|h|d)/g));
    const ms = terms.reduce((sum, [, number, unit]) => sum + number * UNITS_MS[unit], 0);
    if (terms.map(([term]) => term).join("") === parts && ms > 0 && ms <= TTL_MS_MAX) return ms;
    throw refusal("Write the TTL as in 30s, 5m, 1h30m or 7d, from 1ms to ten years.");
  });

/** Reads as the text of a number, so that no digit is lost. */
export const scoreField = (score = "0") =>
  new LineField("Score", score, "0", (text) => {
    if (/^[+-]?((\d+\.?\d*|\.\d+)(e[+-]?\d+)?|inf)$/i.test(text)) return text;
    throw refusal("The score must be a number, inf or -inf.");
  });

/** Reads as the option that the user has chosen. */
export function choiceField(label, options) {
  const state = { chosen: options[0] };
  const choose = (chosen) => update(state, { chosen });
  return {
    read: () => state.chosen,
    view: () => h("div.row.spread", {}, label, choice(label, options, state.chosen, choose)),
  };
}
