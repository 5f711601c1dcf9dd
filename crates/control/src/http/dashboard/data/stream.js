// Shows a stream: its entries, or its consumer groups with their consumers and pending entries.

import { openDialog } from "../dialog.js";
import { h } from "../dom.js";
import * as format from "../format.js";
import { update } from "../store.js";
import { button, choice, empty, paged, table } from "../widgets.js";
import { CollectionViewer } from "./collection.js";
import { fieldsOf } from "./commands.js";
import { confirmRemoval } from "./edit-key.js";
import { keyName } from "./inspection.js";
import { Pager } from "./pager.js";

const PAGE_ROWS = 20;

const code = (bytes) => h("code", {}, keyName(bytes));
const count = (number) => (number === null ? "unknown" : format.count(number));
const rowAction = (label, name, start) =>
  button(label, start, { class: "quiet", "aria-label": `${label} ${keyName(name)}` });

export class StreamViewer {
  tab = "Entries";
  #inspection;
  #tabs;

  /** @param {import("./inspection.js").Inspection} inspection */
  constructor(inspection) {
    this.#inspection = inspection;
    this.#tabs = { Entries: new CollectionViewer(inspection), Groups: new Groups(inspection) };
  }

  reload() {
    this.#tabs[this.tab].reload();
  }

  stop() {
    for (const viewer of Object.values(this.#tabs)) viewer.stop();
  }

  view() {
    const open = (tab) => {
      update(this, { tab });
      this.reload();
    };
    const tabs = choice("Part", Object.keys(this.#tabs), this.tab, open);
    return [
      this.#inspection.may("xinfo|groups") && h("div.row", {}, tabs),
      h("div.stack", { key: this.tab }, this.#tabs[this.tab].view()),
    ];
  }
}

class Groups {
  /** @type {Group | null} */
  selected = null;
  #inspection;
  #list;

  constructor(inspection) {
    this.#inspection = inspection;
    this.#list = new InfoList(inspection, ["XINFO", "GROUPS", inspection.key]);
  }

  async reload() {
    await this.#list.reload();
    const groups = this.#list.rows;
    const { name } = groups.find((it) => it.name === this.selected?.name) ?? groups[0] ?? {};
    this.#select(name);
  }

  stop() {
    this.#list.stop();
  }

  view() {
    const inspection = this.#inspection;
    const nameButton = ({ name }) =>
      button(code(name), () => this.#select(name), {
        class: "plain",
        "aria-pressed": name === this.selected?.name,
      });
    const destroy = (name) => () =>
      confirmRemoval(inspection, "group and its pending list", name, () =>
        inspection.run(["XGROUP", "DESTROY", inspection.key, name]),
      );
    const actions = ({ name }) =>
      inspection.may("xgroup|destroy") && rowAction("Delete", name, destroy(name));
    return [
      this.#list.view("The stream has no consumer groups.", [
        ["Group", nameButton, "text"],
        ["Consumers", (group) => count(group.consumers), "number wide"],
        ["Pending", (group) => count(group.pending), "number"],
        ["Lag", (group) => count(group.lag), "number"],
        ["Last delivered", (group) => code(group["last-delivered-id"]), "compact wide"],
        ["", actions, "compact number"],
      ]),
      this.selected?.view(),
    ];
  }

  #select(name) {
    if (name !== this.selected?.name) {
      update(this, { selected: name === undefined ? null : new Group(this.#inspection, name) });
    }
    this.selected?.reload();
  }
}

class Group {
  #inspection;
  #consumers;
  #pending = new Pager((cursor, signal) => this.#readPending(cursor, signal));

  constructor(inspection, name) {
    this.name = name;
    this.#inspection = inspection;
    this.#consumers = new InfoList(inspection, ["XINFO", "CONSUMERS", inspection.key, name]);
  }

  reload() {
    if (this.#inspection.may("xinfo|consumers")) this.#consumers.reload();
    if (this.#inspection.may("xpending")) this.#pending.reload();
  }

  view() {
    const section = (title, content) =>
      h(
        "section.stack",
        { "aria-label": title },
        h("h3", {}, title, " of ", code(this.name)),
        content,
      );
    return [
      this.#inspection.may("xinfo|consumers") && section("Consumers", this.#consumersView()),
      this.#inspection.may("xpending") && section("Pending entries", this.#pendingView()),
    ];
  }

  #consumersView() {
    const inspection = this.#inspection;
    const remove = (name) => () =>
      confirmRemoval(inspection, "consumer and its pending list", name, () =>
        inspection.run(["XGROUP", "DELCONSUMER", inspection.key, this.name, name]),
      );
    const actions = ({ name }) =>
      inspection.may("xgroup|delconsumer") && rowAction("Delete", name, remove(name));
    return this.#consumers.view("The group has no consumers.", [
      ["Consumer", (consumer) => code(consumer.name), "text"],
      ["Pending", (consumer) => count(consumer.pending), "number"],
      ["Idle", (consumer) => format.millis(Number(consumer.idle)), "number"],
      ["", actions, "compact number"],
    ]);
  }

  #pendingView() {
    const actions = ([id]) =>
      this.#inspection.may("xack") && rowAction("Acknowledge", id, () => this.#acknowledge(id));
    const columns = [
      ["ID", ([id]) => code(id), "compact"],
      ["Consumer", ([, consumer]) => code(consumer), "text"],
      ["Idle", ([, , idleMs]) => format.millis(Number(idleMs)), "number"],
      ["Deliveries", ([, , , deliveries]) => count(deliveries), "number"],
      ["", actions, "compact number"],
    ];
    return this.#pending.view(
      ({ rows }) => (rows.length ? table(rows, columns) : empty("No entry is pending.")),
      ({ next }, number) => (number > 1 || next !== null) && `Page ${number}`,
    );
  }

  async #readPending(cursor = "-", signal) {
    const command = ["XPENDING", this.#inspection.key, this.name, cursor, "+", PAGE_ROWS + 1];
    const rows = await this.#inspection.run(command, { signal });
    return { rows: rows.slice(0, PAGE_ROWS), next: rows[PAGE_ROWS]?.[0] ?? null };
  }

  #acknowledge(id) {
    const inspection = this.#inspection;
    openDialog({
      title: `Acknowledge ${id}?`,
      body: () =>
        h("p", {}, "The group treats the entry as processed, and never delivers it again."),
      verb: "Acknowledge",
      run: () => inspection.change(inspection.run(["XACK", inspection.key, this.name, id])),
    });
  }
}

/** The reply of `XINFO`, which has no cursor, and so is divided into pages here. */
class InfoList extends Pager {
  #paging = { page: 0, rowsMax: PAGE_ROWS };

  constructor(inspection, command) {
    super(async (_, signal) => ({
      rows: (await inspection.run(command, { signal })).map(fieldsOf),
      next: null,
    }));
  }

  get rows() {
    return this.page?.rows ?? [];
  }

  view(placeholder, columns) {
    const view = ({ rows }) =>
      rows.length ? paged(rows, this.#paging, (page) => table(page, columns)) : empty(placeholder);
    return super.view(view, () => null);
  }
}
