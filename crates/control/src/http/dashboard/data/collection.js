// Shows the elements of a collection page by page, with the dialogs that change them.

import { refusal } from "../api.js";
import { excerpt } from "../bytes.js";
import { openDialog } from "../dialog.js";
import { h } from "../dom.js";
import * as format from "../format.js";
import { update } from "../store.js";
import {
  button,
  empty,
  failure,
  forbidden,
  formRow,
  note,
  select,
  table,
  textInput,
} from "../widgets.js";
import { headOf, Truncated, VALUE_LEN_MAX } from "./commands.js";
import { confirmRemoval } from "./edit-key.js";
import { KINDS } from "./elements.js";
import { keyName, TYPES, ttlText } from "./inspection.js";
import { Pager } from "./pager.js";
import { mayBeEncoded, ValueView } from "./value.js";

/** The rows of a page. There are fewer if so many would have more than `PAGE_LEN` bytes. */
const PAGE_ROWS = 50;
const PAGE_LEN = 1024 * 1024;
/** The bytes of each string that a page loads, and that a cell shows. */
const ELEMENT_LEN_MAX = 16 * 1024;
const CELL_LEN_MAX = 120;
/** The fields of a stream entry that its row shows. */
const FIELDS_MAX = 50;
/** Columns with short ASCII values. */
const NARROW = { Index: "compact", ID: "compact", Score: "compact number" };

export class CollectionViewer {
  /** The text of the seek field, and that which the pages use. */
  text = "";
  seek = "";
  isReversed = false;
  /** The failure to load an element for a dialog. */
  error = null;
  #inspection;
  #kind;
  #unit;
  #pager = new Pager((cursor, signal) => this.#read(cursor, signal));

  /** @param {import("./inspection.js").Inspection} inspection */
  constructor(inspection) {
    this.#inspection = inspection;
    this.#kind = KINDS[inspection.entry.type];
    this.#unit = TYPES[inspection.entry.type].unit;
  }

  get #mayRead() {
    const { measure } = TYPES[this.#inspection.entry.type];
    return this.#inspection.may(measure, ...this.#kind.needs);
  }

  reload() {
    this.error = null;
    if (this.#mayRead) this.#pager.reload();
  }

  stop() {
    this.#pager.stop();
  }

  view() {
    if (!this.#mayRead) return forbidden();
    const position = ({ rows }, number) =>
      `Page ${number}: ${format.plural(rows.length, this.#unit)}`;
    return [
      this.#toolbar(),
      this.error && failure(this.error),
      this.#pager.view(({ rows }) => this.#table(rows), position),
    ];
  }

  #toolbar() {
    const { seekLabel, orders, add } = this.#kind;
    const restart = (fields) => {
      update(this, fields);
      this.#pager.restart();
    };
    const change = (text) => (text ? update(this, { text }) : restart({ text, seek: "" }));
    const reorder = (order) => restart({ isReversed: order === orders[1] });
    return formRow(
      () => restart({ seek: this.text.trim() }),
      textInput(seekLabel, this.text, change, { class: "grow", type: "search" }),
      orders && select("Order", orders, orders[Number(this.isReversed)], reorder),
      this.#inspection.may(...add.needs) && button("Add", () => this.#openForm("Add", add)),
    );
  }

  async #read(cursor, signal) {
    const inspection = this.#inspection;
    const { length, memory = 0 } = inspection.entry;
    const options = { truncate: ELEMENT_LEN_MAX, signal };
    const reading = {
      call: (name, ...args) => inspection.run([name, inspection.key, ...args], options),
      may: (...commands) => inspection.may(...commands),
      cursor,
      length,
      seek: this.seek,
      isReversed: this.isReversed,
    };
    const fitting = Math.floor((PAGE_LEN * (length || 1)) / memory);
    for (let count = Math.max(1, Math.min(fitting, PAGE_ROWS)); ; count = Math.ceil(count / 4)) {
      try {
        return await this.#kind.read({ ...reading, count });
      } catch (error) {
        if (error.code !== "reply-too-large" || count === 1) throw error;
      }
    }
  }

  #table(rows) {
    if (rows.length === 0) return empty(this.seek ? "Nothing matches." : "This page is empty.");
    const column = ([title, property]) => {
      if (title in NARROW) return [title, (row) => h("code", {}, row[property]), NARROW[title]];
      if (property === "fields") return [title, (row) => this.#fields(row.fields), "text"];
      const load = (row) => (property === "value" ? () => this.#valueOf(row) : undefined);
      return [title, (row) => this.#cell(title, row[property], load(row)), "text"];
    };
    const ttl = ["TTL", (row) => ttlText(row.expiresAt ?? null, "–"), "number"];
    return table(rows, [
      ...this.#kind.columns.map(column),
      ...(rows.some((row) => row.expiresAt) ? [ttl] : []),
      ["", (row) => this.#actions(row), "compact number"],
    ]);
  }

  #fields(fields) {
    const line = ([name, value]) =>
      h("div.pair", {}, this.#cell("Field", name), this.#cell("Value", value));
    const rest = fields.length - FIELDS_MAX;
    return [fields.slice(0, FIELDS_MAX).map(line), rest > 0 && note(`And ${rest} more.`)];
  }

  /** Shows the start of a string. A long or encoded one opens in a dialog. */
  #cell(title, value, load = () => value) {
    const text = h("code", {}, excerpt(headOf(value), CELL_LEN_MAX));
    if (value.length <= CELL_LEN_MAX && !mayBeEncoded(value)) return text;
    const open = () => this.#attempt(async () => showValue(title, await load()));
    return button(text, open, {
      class: "plain expand",
      title: `Show ${format.bytes(value.length)}`,
    });
  }

  #actions(row) {
    const [inspection, { edit, remove }] = [this.#inspection, this.#kind];
    // A command cannot name an element whose name is known only in part.
    if (row.name instanceof Truncated) return null;
    const name = keyName(row.name);
    const action = (label, start) =>
      button(label, start, { class: "quiet", "aria-label": `${label} ${name}` });
    const startEdit = () =>
      this.#attempt(async () => {
        const value = await this.#valueOf(row);
        if (value instanceof Truncated) throw refusal("The element has grown too long to edit.");
        this.#openForm("Edit", edit, { ...row, value });
      });
    const subject = this.#unit === "element" ? headOf(row.value) : row.name;
    const startRemoval = () =>
      confirmRemoval(inspection, this.#unit, subject, () => this.#apply(remove, row, []));
    const isEditable = edit && !(row.value?.length > VALUE_LEN_MAX);
    return [
      isEditable && inspection.may(...edit.needs) && action("Edit", startEdit),
      inspection.may(...remove.needs) && action("Delete", startRemoval),
    ];
  }

  /** Returns the value of a row, with up to `VALUE_LEN_MAX` bytes if the user may load more. */
  async #valueOf(row) {
    if (!(row.value instanceof Truncated) || row.name instanceof Truncated) return row.value;
    const command = this.#kind.readValue(this.#inspection.key, row);
    if (!this.#inspection.may(command[0].toLowerCase())) return row.value;
    const value = await this.#inspection.run(command, { truncate: VALUE_LEN_MAX });
    if (value === null) throw refusal("The element no longer exists. Choose Refresh.");
    return value;
  }

  async #attempt(task) {
    update(this, { error: null });
    await task().catch((error) => update(this, { error }));
  }

  #openForm(verb, change, row) {
    const fields = change.fields(row);
    const read = () => fields.map((field) => field.read());
    const isNamed = row && row.value !== undefined;
    openDialog({
      title: `${verb} ${this.#unit}${isNamed ? ` ${keyName(row.name)}` : ""}`,
      isWide: fields.some((field) => field.rows >= 10),
      body: () => fields.map((field) => field.view()),
      verb: row ? "Save" : verb,
      run: () => this.#inspection.change(this.#apply(change, row, read())),
    });
  }

  async #apply({ command, conflict }, row, values) {
    const reply = await this.#inspection.run(command(this.#inspection.key, row, ...values));
    if (!reply && conflict) throw refusal(conflict);
  }
}

function showValue(title, value) {
  const [view, bytes] = [new ValueView(), headOf(value)];
  const isPart = bytes.length < value.length;
  const extent = `The first ${format.bytes(bytes.length)} of ${format.bytes(value.length)}.`;
  openDialog({
    title,
    isWide: true,
    body: () => [view.view(bytes, { isPart }), isPart && note(extent)],
  });
}
