// The memory of a namespace by prefix and by type, and its largest keys.

import { request } from "../api.js";
import { fromJson, toUrl } from "../bytes.js";
import { h } from "../dom.js";
import * as format from "../format.js";
import { chosenNamespace, update } from "../store.js";
import {
  badge,
  button,
  empty,
  formRow,
  gauge,
  note,
  paged,
  panel,
  table,
  textInput,
} from "../widgets.js";
import { pathIn } from "./commands.js";
import { keyButton, keyName } from "./inspection.js";
import { searchPrefix } from "./keys.js";
import { namespacePicker } from "./namespace.js";
import { literalOf, textOfPrefix } from "./pattern.js";
import { Sweep } from "./sweep.js";

/** The groups and keys that a measurement keeps, as each of its pages does. */
const PREFIXES_MAX = 1000;
const LARGEST_MAX = 50;
const PAGE_ROWS = 15;
/** A measurement that the user has not asked for pauses after this many requests. */
const STEPS_UNASKED = 20;

const state = { text: "", delimiter: ":", measurement: null };

const noUsage = () => ({ keys: 0, bytes: 0, expiring_keys: 0 });

function addUsage(sum, usage) {
  for (const field of Object.keys(noUsage())) sum[field] += usage[field];
}

/** Adds `[name, usage]` pairs to the groups of those names. Returns the groups, largest first. */
function merged(groups, pairs) {
  const byName = new Map(groups.map((group) => [group.name, group]));
  for (const [name, usage] of pairs) {
    if (!byName.has(name)) byName.set(name, { name, ...noUsage() });
    addUsage(byName.get(name), usage);
  }
  return [...byName.values()].sort(byBytes);
}

const byBytes = (a, b) => b.bytes - a.bytes;

class Measurement extends Sweep {
  total = noUsage();
  types = [];
  prefixes = [];
  largest = [];
  isTruncated = false;
  savedBytes = 0;
  estimatedBytes = 0;
  prefixPaging = { page: 0, rowsMax: PAGE_ROWS };
  keyPaging = { page: 0, rowsMax: PAGE_ROWS };

  constructor(namespace, prefix, delimiter) {
    super();
    Object.assign(this, { namespace, prefix, delimiter });
  }

  async step(signal) {
    const query = `prefix=${toUrl(this.prefix)}&delimiter=${toUrl(this.delimiter)}`;
    const path = pathIn(this.namespace, `memory?${query}&cursor=${this.cursor}`);
    const page = await request(path, { signal });
    addUsage(this.total, page.total);
    this.savedBytes += page.compression_saved_bytes ?? 0;
    this.estimatedBytes += page.compression_estimated_bytes ?? 0;
    this.types = merged(this.types, Object.entries(page.types));
    const groups = page.prefixes.map((group) => [fromJson(group.prefix), group]);
    this.prefixes = merged(this.prefixes, groups);
    this.isTruncated ||= page.prefixes_truncated || this.prefixes.length > PREFIXES_MAX;
    this.prefixes.splice(PREFIXES_MAX);
    const keys = page.largest.map((row) => ({ ...row, key: fromJson(row.key) }));
    this.largest = [...this.largest, ...keys].sort(byBytes).slice(0, LARGEST_MAX);
    this.cursor = page.next;
    this.progress = page.progress;
  }
}

export function memoryPanels() {
  if (state.measurement?.namespace !== chosenNamespace()) measure(STEPS_UNASKED);
  const { measurement } = state;
  return [
    panel("Memory", null, form(), breadcrumbs(measurement), status(measurement)),
    h(
      "div.columns",
      {},
      h("div.stack", {}, prefixesPanel(measurement), typesPanel(measurement)),
      largestPanel(measurement),
    ),
  ];
}

function measure(stepsMax) {
  state.measurement?.stop();
  const [prefix, delimiter] = [state.text, state.delimiter].map(literalOf);
  state.measurement = new Measurement(chosenNamespace(), prefix, delimiter);
  state.measurement.run(stepsMax);
}

function descend(prefix) {
  state.text = textOfPrefix(prefix);
  measure();
}

const form = () =>
  formRow(
    () => measure(),
    namespacePicker(),
    textInput("Prefix", state.text, (text) => update(state, { text }), {
      class: "grow",
      type: "search",
    }),
    h(
      "label.row",
      {},
      "Delimiter",
      textInput("Delimiter", state.delimiter, (delimiter) => update(state, { delimiter }), {
        placeholder: null,
        size: 3,
        required: true,
      }),
    ),
    h("button.strong", {}, "Measure"),
  );

function breadcrumbs({ prefix, delimiter }) {
  if (!prefix || !delimiter) return null;
  const ancestors = prefix.split(delimiter).slice(0, -1);
  const crumb = (name, idx) => {
    const start = ancestors.slice(0, idx + 1).join(delimiter) + delimiter;
    const label = h("code", {}, keyName(name + delimiter));
    return ["›", button(label, () => descend(start), { class: "quiet" })];
  };
  const root = button("All keys", () => descend(""), { class: "quiet" });
  return h("div.row", {}, root, ancestors.map(crumb));
}

function status(measurement) {
  const { total, progress, isDone } = measurement;
  const summary = `${format.bytes(total.bytes)} in ${format.plural(total.keys, "key")}`;
  const keys = format.compact(Math.round(total.keys / progress));
  const estimate = `This is a random sample of about ${keys} keys. It may lack the largest ones.`;
  return [
    measurement.status("Measurement", summary),
    !isDone && total.keys > 0 && note(estimate),
    compressionNote(measurement),
  ];
}

function compressionNote({ namespace, total, savedBytes, estimatedBytes }) {
  const rawBytes = total.bytes + savedBytes;
  const amount = (bytes) => `${format.bytes(bytes)} (${format.percent(bytes / rawBytes)})`;
  if (savedBytes > 0) return note(`Compression saves ${amount(savedBytes)}.`);
  const command = `ringhold ns update ${namespace} --compression zstd`;
  const advice = `Compression would save about ${amount(estimatedBytes)}: ${command}`;
  return estimatedBytes > rawBytes / 100 && note(advice);
}

const usageColumns = (total) => [
  ["Memory", (row) => gauge(format.bytes(row.bytes), row.bytes / total.bytes), "number"],
  ["Share", (row) => format.percent(row.bytes / total.bytes), "number wide"],
  ["Keys", (row) => format.count(row.keys), "number"],
  ["With TTL", (row) => format.percent(row.expiring_keys / row.keys), "number wide"],
];

const placeholder = ({ isRunning }) => empty(isRunning ? "Measuring…" : "No keys.");

function prefixesPanel(measurement) {
  const { prefix, prefixes, total, isTruncated, prefixPaging } = measurement;
  const name = (row) =>
    row.name === prefix
      ? h("i", {}, "no delimiter")
      : button(h("code", {}, keyName(row.name)), () => descend(row.name), { class: "plain" });
  const browse = (row) =>
    row.name !== prefix &&
    button("Keys", () => searchPrefix(row.name), {
      class: "quiet",
      "aria-label": `Keys of ${keyName(row.name)}`,
    });
  const columns = [["Prefix", name, "text main"], ...usageColumns(total), ["", browse, "number"]];
  return panel(
    "By prefix",
    null,
    total.keys
      ? paged(prefixes, prefixPaging, (rows) => table(rows, columns))
      : placeholder(measurement),
    isTruncated && note("There are too many prefixes to track, so these figures are lower bounds."),
  );
}

function typesPanel({ types, total }) {
  const columns = [["Type", (row) => badge(row.name, "busy"), "main"], ...usageColumns(total)];
  return total.keys > 0 && panel("By type", null, table(types, columns));
}

function largestPanel(measurement) {
  const { namespace, largest, keyPaging } = measurement;
  const columns = [
    ["Key", (row) => keyButton(namespace, row.key), "text main"],
    ["Type", (row) => badge(row.type, "busy")],
    ["TTL", (row) => format.millis(row.ttl_ms), "number wide"],
    ["Memory", (row) => gauge(format.bytes(row.bytes), row.bytes / largest[0].bytes), "number"],
  ];
  return panel(
    "Largest keys",
    null,
    largest.length
      ? paged(largest, keyPaging, (rows) => table(rows, columns))
      : placeholder(measurement),
    note("Each key counts once, without its other replicas."),
  );
}
