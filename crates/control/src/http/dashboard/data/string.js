// Shows a string, and edits it if it is short enough to be loaded whole.

import { refusal } from "../api.js";
import { openDialog } from "../dialog.js";
import * as format from "../format.js";
import { button, forbidden, note } from "../widgets.js";
import { Truncated, VALUE_LEN_MAX } from "./commands.js";
import { GONE } from "./edit-key.js";
import { BytesField } from "./fields.js";
import { Pager } from "./pager.js";
import { ValueView } from "./value.js";

/** The bytes on each page of a longer value. */
const PAGE_LEN = 32 * 1024;
const CHANGED =
  "Another client has changed the value since you opened it. Copy your text, close this " +
  "dialog and edit the new value.";

export class StringViewer {
  #inspection;
  #pager = new Pager((offset, signal) => this.#read(offset, signal));
  #value = new ValueView();

  /** @param {import("./inspection.js").Inspection} inspection */
  constructor(inspection) {
    this.#inspection = inspection;
  }

  reload() {
    if (this.#inspection.may("getrange", "strlen")) this.#pager.reload();
  }

  stop() {
    this.#pager.stop();
  }

  view() {
    if (!this.#inspection.may("getrange", "strlen")) return forbidden();
    const position = ({ bytes, offset, length }) =>
      bytes.length < length &&
      `Bytes ${format.count(offset + 1)}–${format.count(offset + bytes.length)} of ` +
        `${format.count(length)}. This value is too long to edit here.`;
    return this.#pager.view((page) => {
      const { bytes, offset, length, version } = page;
      const mayEdit = version !== undefined && this.#inspection.may("exset");
      const tools = mayEdit && button("Edit", () => this.#edit(page));
      return this.#value.view(bytes, { offset, isPart: bytes.length < length, tools });
    }, position);
  }

  /** Only a page that is the whole value has a `version`. */
  async #read(wanted = 0, signal) {
    const inspection = this.#inspection;
    const { key } = inspection;
    let { length } = inspection.entry;
    if (length <= VALUE_LEN_MAX && inspection.may("exget")) {
      const options = { truncate: VALUE_LEN_MAX, signal };
      const [value = "", version] = (await inspection.run(["EXGET", key], options)) ?? [];
      length = value.length;
      const isWhole = !(value instanceof Truncated);
      if (isWhole) return { bytes: value, offset: 0, length, version, next: null };
    }
    const pageLen = length <= VALUE_LEN_MAX ? VALUE_LEN_MAX : PAGE_LEN;
    const offset = wanted < length ? wanted : 0;
    const end = offset + pageLen;
    const bytes = await inspection.run(["GETRANGE", key, offset, end - 1], { signal });
    return { bytes, offset, length, next: end < length ? end : null };
  }

  #edit({ bytes, version }) {
    const inspection = this.#inspection;
    const field = new BytesField("Value", bytes, 14);
    async function save(value) {
      const command = ["EXSET", inspection.key, value, "XX", "VER", version, "KEEPMETA"];
      const reply = await inspection.run(command).catch((error) => {
        throw error.code === "precondition-failed" ? refusal(CHANGED) : error;
      });
      if (reply === null) throw refusal(GONE);
    }
    openDialog({
      title: "Edit the value",
      isWide: true,
      body: () => [field.view(), note("The TTL, the content type and the memcached flags stay.")],
      verb: "Save",
      run: () => inspection.change(save(field.read())),
    });
  }
}
