// The panel that searches for keys and lists them.

import { h } from "../dom.js";
import * as format from "../format.js";
import { chosenNamespace, may, redraw, update } from "../store.js";
import {
  badge,
  button,
  formRow,
  note,
  paged,
  panel,
  select,
  table,
  textInput,
} from "../widgets.js";
import { readAll } from "./commands.js";
import { previewDeletion } from "./deletion.js";
import { creatableTypes, createKey } from "./edit-key.js";
import { edits, inspect, keyButton, refreshInspection, TYPES, ttlText } from "./inspection.js";
import { namespacePicker } from "./namespace.js";
import { literalOf, textOfPrefix } from "./pattern.js";
import { Search } from "./search.js";

const ANY_TYPE = "any type";
const PAGE_ROWS = 50;
/** A search that the user has not asked for pauses after this many requests. */
const STEPS_UNASKED = 3;
/** The concurrent requests for the details of listed keys. */
const LOADS_MAX = 3;

const state = { text: "", type: ANY_TYPE, search: null, deletion: null, loadCount: 0 };

export function keysPanel() {
  const namespace = chosenNamespace();
  if (may("scan") && state.search?.query.namespace !== namespace) {
    startSearch(formQuery(), STEPS_UNASKED);
  }
  const { search, deletion } = state;
  const isDeleting = deletion?.isRunning;
  const mayDelete = may("del") && search?.isDone && search.count > 0 && !isDeleting;
  const tools = [
    mayDelete && button("Delete all found", () => previewDeletion(search, startDeletion)),
    creatableTypes().length > 0 && button("New key", () => createKey(namespace)),
  ];
  return panel(
    "Keys",
    tools,
    searchForm(namespace),
    deletion && h("div.callout", {}, deletion.status("Deletion", deletion.summary())),
    may("scan") ? results(search) : note("You may not list keys. Enter one and choose Explain."),
  );
}

/** Shows the keys of the chosen namespace that have a prefix. */
export function searchPrefix(prefix) {
  update(state, { text: textOfPrefix(prefix), type: ANY_TYPE });
  startSearch(formQuery());
  location.hash = "keys";
}

function searchForm(namespace) {
  const explain = () => inspect(namespace, literalOf(state.text));
  const submit = () => {
    if (!state.deletion?.isRunning) state.deletion = null;
    startSearch(formQuery());
  };
  const setType = (type) => {
    state.type = type;
    submit();
  };
  return formRow(
    may("scan") ? submit : explain,
    namespacePicker(),
    may("scan") && select("Type", [ANY_TYPE, ...Object.keys(TYPES)], state.type, setType),
    textInput("Prefix or pattern", state.text, (text) => update(state, { text }), {
      class: "grow",
      type: "search",
    }),
    may("scan") && h("button.strong", {}, "Search"),
    button("Explain", explain, { disabled: !state.text }),
  );
}

const formQuery = () => ({
  namespace: chosenNamespace(),
  text: state.text,
  type: state.type === ANY_TYPE ? null : state.type,
});

function startSearch(query, stepsMax) {
  state.search?.stop();
  // The list's own state lives on the search, so that a late reply for an earlier one is lost.
  const list = { summaries: new Map(), paging: { page: 0, rowsMax: PAGE_ROWS } };
  state.search = Object.assign(new Search(query), list);
  state.search.run(stepsMax);
}

function startDeletion(deletion) {
  const { search } = state;
  deletion.onPause = () => {
    if (state.search.query === search.query) startSearch(search.query, STEPS_UNASKED);
    refreshInspection();
  };
  update(state, { deletion });
  deletion.run();
}

function results(search) {
  const { query, keys, count, isDone, isListed, paging } = search;
  const isEmpty = query.namespace === "default" && !query.text && !query.type && isDone && !count;
  const example = `curl -X PUT --data hello ${new URL("v1/keys/greeting", location.href)}`;
  const limit = `${format.count(keys.length)} of them are listed. Narrow the search to see others.`;
  // Explain and typing change the field, but not the results.
  const scope = query.text === state.text ? "" : ` for ${query.text || "*"}`;
  return [
    search.status("Search", `${format.plural(count, "key")} found${scope}`),
    !isListed && note(limit),
    isEmpty && h("pre", {}, `# Store a first key\n${example}`),
    count > 0 && paged(keys, paging, (page) => keyTable(search, page)),
  ];
}

function keyTable(search, keys) {
  const rows = keys.map((key) => ({ key, ...summaryOf(search, key) }));
  return table(rows, [
    ["Key", (row) => keyButton(search.query.namespace, row.key), "text main"],
    ["Type", ({ type }) => type && badge(type, type in TYPES ? "busy" : undefined)],
    ["TTL", (row) => row.type in TYPES && ttlText(row.expiresAt, "–"), "number wide"],
    ["Memory", (row) => row.memory && format.bytes(row.memory), "number"],
  ]);
}

/** Returns the type, TTL and memory of a listed key, and starts to load them if they are due. */
function summaryOf({ query, summaries }, key) {
  if (!summaries.has(key) && state.loadCount < LOADS_MAX && may("type", "pttl")) {
    summaries.set(key, null);
    state.loadCount++;
    const usage = may("memory|usage") ? [["MEMORY", "USAGE", key]] : [];
    readAll(query.namespace, [["TYPE", key], ["PTTL", key], ...usage])
      .then(([type, ttlMs, memory]) => ({
        type: type === "none" ? "gone" : type,
        expiresAt: ttlMs < 0 ? null : Date.now() + Number(ttlMs),
        memory,
      }))
      .catch((error) => ({ type: error.status === 403 ? "no access" : "unknown" }))
      .then((summary) => {
        summaries.set(key, summary);
        state.loadCount--;
        redraw();
      });
  }
  return summaries.get(key);
}

edits.addEventListener("edit", ({ detail: { namespace, key, isNew } }) => {
  const { search } = state;
  if (search?.query.namespace !== namespace) return;
  search.summaries.delete(key);
  const isQuick = search.isDone && search.stepCount <= STEPS_UNASKED;
  if (isNew && isQuick) startSearch(search.query);
});
