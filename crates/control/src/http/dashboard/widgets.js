// Small views that several panels use.

import { colorOf } from "./cluster.js";
import { h } from "./dom.js";
import * as format from "./format.js";
import { update } from "./store.js";

/** @typedef {import("./dom.js").Content} Content */

/** @type {(title: string, tools: Content, ...body: Content[]) => Content} */
export const panel = (title, tools, ...body) =>
  h(
    "section.panel",
    { "aria-label": title },
    h("header", {}, h("h2", {}, title), h("div.row", {}, tools)),
    body,
  );

/** @type {(...text: Content[]) => Content} */
export const empty = (...text) => h("p.empty", {}, text);

/** @type {(...text: Content[]) => Content} */
export const note = (...text) => h("p.note", {}, text);

/** @type {(error: import("./api.js").ApiError) => Content} */
export const failure = (error) =>
  error.status === 403 ? forbidden() : h("p.callout.warning", {}, error.message);

export const forbidden = () => empty("You do not have permission for this.");

/**
 * Shows a resource, or the reason why it is missing, stale or incomplete.
 * @param {import("./store.js").Resource} resource
 * @param {(data: any) => Content} view
 */
export function loaded(resource, view) {
  const data = resource.read();
  if (!data) return resource.error ? failure(resource.error) : empty("Loading…");
  return [
    view(data),
    resource.error && note(`Out of date. ${resource.error.message}`),
    data.unreported?.length > 0 && note(`No data from ${format.names(data.unreported)}.`),
  ];
}

/** @type {(label: Content, onclick: () => void, props?: object) => Content} */
export const button = (label, onclick, props) =>
  h("button", { type: "button", onclick, ...props }, label);

/** @type {(label: string, all: string[], chosen: string, choose: Function) => Content} */
export const choice = (label, all, chosen, choose) =>
  h(
    "div.choice",
    { role: "group", "aria-label": label },
    all.map((option) =>
      button(option, () => choose(option), { "aria-pressed": option === chosen }),
    ),
  );

/** @type {(label: string, all: string[], chosen: string, choose: Function) => Content} */
export const select = (label, all, chosen, choose) =>
  h(
    "select",
    { "aria-label": label, value: chosen, onchange: (event) => choose(event.target.value) },
    all.map((option) => h("option", {}, option)),
  );

/** @type {(label: string, value: string, change: Function, props?: object) => Content} */
export const textInput = (label, value, change, props) =>
  h("input", {
    "aria-label": label,
    placeholder: label,
    autocapitalize: "off",
    autocomplete: "off",
    spellcheck: "false",
    value,
    oninput: (event) => change(event.target.value),
    ...props,
  });

/** @type {(submit: () => void, ...controls: Content[]) => Content} */
export function formRow(submit, ...controls) {
  const onsubmit = (event) => {
    event.preventDefault();
    submit();
  };
  return h("form.row", { onsubmit }, controls);
}

/**
 * Shows a position in a list, and buttons for the adjacent pages. A missing handler disables its
 * button.
 * @type {(position: Content, previous?: Function, next?: Function) => Content}
 */
export const pageButtons = (position, previous, next) =>
  h(
    "div.row.pages",
    {},
    note(position),
    (previous || next) && [
      button("Previous", previous || null, { disabled: !previous }),
      button("Next", next || null, { disabled: !next }),
    ],
  );

/**
 * Shows one page of rows that are in memory.
 * @template Row
 * @param {Row[]} rows
 * @param {{page: number, rowsMax: number}} paging
 * @param {(rows: Row[]) => Content} view
 */
export function paged(rows, paging, view) {
  const lastPage = Math.max(0, Math.ceil(rows.length / paging.rowsMax) - 1);
  const page = Math.min(paging.page, lastPage);
  const [start, end] = [page, page + 1].map((it) => Math.min(it * paging.rowsMax, rows.length));
  const turn = (step) => () => update(paging, { page: page + step });
  const [first, last, total] = [start + 1, end, rows.length].map((it) => format.count(it));
  const position = `${first}–${last} of ${total}`;
  return [
    // A new page starts scrolled to its top.
    h("div", { key: page }, view(rows.slice(start, end))),
    lastPage > 0 && pageButtons(position, page > 0 && turn(-1), page < lastPage && turn(1)),
  ];
}

/** @type {(text: string, tone?: "ok" | "warning" | "critical" | "busy") => Content} */
export const badge = (text, tone) => h("span.badge", { class: tone }, text);

/** @type {(name: string) => Content} */
export const nodeName = (name) => h("span.node", { style: { "--color": colorOf(name) } }, name);

/** @type {(text: string, ratio: number) => Content} Shows a figure above a bar. */
export const gauge = (text, ratio) =>
  h("span.gauge", { style: { "--fill": format.percent(Math.min(ratio || 0, 1)) } }, text);

/** @type {(pairs: Record<string, Content>) => Content} */
export const facts = (pairs) =>
  h(
    "dl",
    {},
    Object.entries(pairs).map(([term, value]) =>
      h("div", {}, h("dt", {}, term), h("dd", {}, value)),
    ),
  );

/**
 * @template Row
 * @param {Row[]} rows
 * @param {[string, (row: Row) => Content, string?][]} columns Heading, cell and CSS classes.
 */
export function table(rows, columns) {
  const headings = columns.map(([title, , kind]) => h("th", { scope: "col", class: kind }, title));
  const cells = (row) =>
    columns.map(([title, cell, kind]) => h("td", { class: kind, "data-title": title }, cell(row)));
  const body = rows.map((row) => h("tr", {}, cells(row)));
  return h(
    "div.scroll",
    {},
    h("table", {}, h("thead", {}, h("tr", {}, headings)), h("tbody", {}, body)),
  );
}

/** @type {(text: string) => Content} Sets `quoted` commands in code style. */
export const withCode = (text) =>
  text.split("`").map((it, idx) => (idx % 2 ? h("code", {}, it) : it));
