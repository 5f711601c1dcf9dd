// The key browser: a search by prefix, and one key's value, location or reason for missing.

import { request } from "./api.js";
import { excerpt, fromText, keyOf, toText, toUrl } from "./bytes.js";
import { h } from "./dom.js";
import * as format from "./format.js";
import { namespaces, update } from "./store.js";
import { badge, button, empty, facts, failure, nodeName, note, panel, table } from "./widgets.js";

/** @typedef {import("./bytes.js").Bytes} Bytes */

const PAGE_KEYS = 100;
/** A rare prefix yields empty pages. One click scans at most this many. */
const PAGES_MAX = 20;
const VALUE_LEN_MAX = 4096;
const ELEMENT_LEN_MAX = 256;
const ELEMENTS_MAX = 50;
/** The commands that measure and preview each type, without the key, and the preview's columns. */
const TYPES = {
  string: { measure: "STRLEN", read: ["GETRANGE", 0, VALUE_LEN_MAX] },
  hash: {
    measure: "HLEN",
    read: ["HRANDFIELD", ELEMENTS_MAX, "WITHVALUES"],
    columns: ["Field", "Value"],
  },
  set: { measure: "SCARD", read: ["SRANDMEMBER", ELEMENTS_MAX], columns: ["Member"] },
  zset: {
    measure: "ZCARD",
    read: ["ZRANGE", 0, ELEMENTS_MAX - 1, "WITHSCORES"],
    columns: ["Member", "Score"],
  },
  list: { measure: "LLEN", read: ["LRANGE", 0, ELEMENTS_MAX - 1], columns: ["Element"] },
  stream: {
    measure: "XLEN",
    read: ["XREVRANGE", "+", "-", "COUNT", ELEMENTS_MAX],
    columns: ["ID", "Field", "Value"],
  },
};

// Each search and inspection writes to an object of its own, so a late reply changes nothing.
const state = { namespace: "default", text: "", search: null, inspection: null };

export function searchPanel() {
  if (!state.search) startSearch();
  const { namespace, prefix, keys, cursor, isLoading, error } = state.search;
  const isEmpty = namespace === "default" && !prefix && cursor === null && keys.length === 0;
  const example = `curl -X PUT --data hello ${new URL("v1/keys/greeting", location.href)}`;
  const found = `${format.plural(keys.length, "key")} found${cursor ? " so far" : ""}.`;
  return panel(
    "Keys",
    null,
    searchForm(),
    h(
      "ul.keys.scroll",
      {},
      keys.map((key) => h("li", {}, keyButton(namespace, key))),
    ),
    error ? failure(error) : note(isLoading ? "Searching…" : found),
    isEmpty && h("pre", {}, `# Store a first key\n${example}`),
    cursor && button("Find more", () => scan(state.search), { disabled: isLoading }),
  );
}

function searchForm() {
  const names = namespaces.read()?.namespaces.map((it) => it.name) ?? [state.namespace];
  const onsubmit = (event) => {
    event.preventDefault();
    startSearch();
  };
  const onchange = (event) => {
    state.namespace = event.target.value;
    startSearch();
  };
  const options = names.map((name) => h("option", { selected: name === state.namespace }, name));
  return h(
    "form.row",
    { onsubmit },
    h("select", { "aria-label": "Namespace", onchange }, options),
    h("input.grow", {
      type: "search",
      placeholder: "Prefix or key",
      "aria-label": "Prefix or key",
      autocapitalize: "off",
      value: state.text,
      oninput: (event) => update(state, { text: event.target.value }),
    }),
    h("button.strong", {}, "Search"),
    button("Explain", () => inspect(state.namespace, fromText(state.text)), {
      disabled: !state.text,
    }),
  );
}

function startSearch() {
  state.search = { namespace: state.namespace, prefix: fromText(state.text), keys: [] };
  scan(state.search);
}

async function scan(search) {
  update(search, { isLoading: true, error: null });
  const path = `ns/${encodeURIComponent(search.namespace)}/keys?prefix=${toUrl(search.prefix)}`;
  const found = [];
  try {
    for (let pages = 0; pages < PAGES_MAX && found.length < PAGE_KEYS; pages++) {
      const page = await request(`${path}&limit=${PAGE_KEYS}&cursor=${search.cursor ?? 0}`);
      found.push(...page.keys.map(keyOf));
      search.cursor = page.next;
      if (!page.next || state.search !== search) break;
    }
  } catch (error) {
    search.error = error;
  }
  update(search, { isLoading: false, keys: [...new Set([...search.keys, ...found.sort()])] });
}

/** @type {(namespace: string, key: Bytes) => import("./dom.js").Content} */
export const keyButton = (namespace, key) =>
  button(h("code", {}, toText(key) || '""'), () => inspect(namespace, key), {
    class: "plain",
    "aria-current": state.inspection?.key === key && state.inspection.namespace === namespace,
  });

async function inspect(namespace, key) {
  const inspection = { namespace, key };
  update(state, { inspection });
  location.hash = "keys";
  // A URL path cannot carry these keys: browsers resolve dot segments even if they are escaped.
  const fitsPath = !["", ".", ".."].includes(key);
  const query = (route) =>
    request(`cluster/${route}/${toUrl(key)}?ns=${encodeURIComponent(namespace)}`);
  const parts = await Promise.allSettled([
    fitsPath && query("explain").then(explanationView),
    fitsPath && query("locate").then(locationView),
    readEntry(namespace, key).then(entryView),
  ]);
  update(inspection, { content: parts.map((it) => (it.reason ? failure(it.reason) : it.value)) });
  document.querySelector(".key-name")?.scrollIntoView({ block: "nearest" });
}

async function readEntry(namespace, key) {
  const path = `ns/${encodeURIComponent(namespace)}/commands`;
  const run = async (name, ...args) => {
    const json = { command: [name, { b64: btoa(key) }, ...args] };
    return (await request(path, { method: "POST", json })).result;
  };
  const type = await run("TYPE");
  if (!TYPES[type]) return null;
  const { measure, read, columns } = TYPES[type];
  const [ttlMs, length, value] = await Promise.all([run("PTTL"), run(measure), run(...read)]);
  return { type, ttlMs, length, value, columns };
}

export function inspectionPanel() {
  if (!state.inspection) {
    const hint =
      "Select a key to see its value, or enter one and choose Explain to see why it misses.";
    return panel("Details", null, empty(hint));
  }
  const { namespace, key, content } = state.inspection;
  return panel(
    "Details",
    [badge(namespace), button("Refresh", () => inspect(namespace, key))],
    h("code.key-name", {}, toText(key)),
    content ?? empty("Loading…"),
  );
}

const explanationView = ({ state, summary, advice }) =>
  state !== "present" &&
  h("p.callout.warning", {}, badge(state.replace("-", " "), "warning"), " ", summary, " ", advice);

const locationView = ({ slot, primary, replicas, why }) => [
  facts({
    Slot: slot,
    Primary: primary ? nodeName(primary.name) : "none",
    Backups: replicas.length ? replicas.map((node) => [nodeName(node.name), " "]) : "none",
  }),
  note(`Placement: ${why}`),
];

function entryView(entry) {
  if (!entry) return null;
  const { type, ttlMs, length, value, columns } = entry;
  return [
    facts({
      Type: type,
      Length: columns ? format.plural(length, "element") : format.bytes(length),
      TTL: ttlMs === -1 ? "no expiry" : format.millis(Math.max(ttlMs, 0)),
    }),
    columns ? elementsView(entry) : h("pre.scroll", {}, excerpt(value, VALUE_LEN_MAX)),
  ];
}

/**
 * Returns the cells of a stream's entries, with a row for each field.
 * @param {[unknown, unknown[]][]} entries
 * @returns {unknown[]}
 */
const streamCells = (entries) =>
  entries.flatMap(([id, fields]) => fields.flatMap((it, idx) => (idx % 2 ? [it] : [id, it])));

function elementsView({ type, value: reply, columns, length }) {
  const value = type === "stream" ? streamCells(reply) : reply;
  const shownCount = type === "stream" ? reply.length : value.length / columns.length;
  const offsets = [...value.keys()].filter((idx) => idx % columns.length === 0);
  const cell = (idx) => (offset) => h("code", {}, excerpt(value[offset + idx], ELEMENT_LEN_MAX));
  return [
    table(
      offsets,
      columns.map((title, idx) => [title, cell(idx), "text"]),
    ),
    shownCount < length && note(`Showing ${shownCount} of ${format.count(length)}.`),
  ];
}
