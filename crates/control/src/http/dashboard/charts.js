// The overview's charts, with a shared time range and cursor.

import { describe } from "./activity.js";
import { plot, positionOf } from "./chart.js";
import { colorOf, membersOf, selectedName, toggleSelection } from "./cluster.js";
import { h, memoize } from "./dom.js";
import { failovers } from "./events.js";
import * as format from "./format.js";
import { history } from "./history.js";
import { map, overview, update } from "./store.js";
import { button, choice, empty, loaded, nodeName, panel } from "./widgets.js";

const METRICS = [
  { field: "requests_per_s", title: "Requests per second", format: format.compact },
  { field: "p50_us", title: "Latency p50", format: format.micros },
  { field: "p99_us", title: "Latency p99", format: format.micros },
  { field: "hit_ratio", title: "Hit ratio", format: format.percent, max: 1 },
  { field: "memory_used_bytes", title: "Memory", format: format.bytes, isBinary: true },
  { field: "evictions_per_s", title: "Evictions per second", format: format.compact },
  { field: "errors_per_s", title: "Errors per second", format: format.compact },
  { field: "connections", title: "Connections", format: format.compact },
  { field: "cpu", title: "CPU, in percent of a core", format: format.percent },
];
/** Shown only if the time range has a transaction across slots. */
const TRANSACTION_METRICS = [
  { field: "cross_slot_transactions_per_s", title: "Cross-slot transactions per second" },
  { field: "transaction_rounds_per_s", title: "Transaction rounds per second" },
  { field: "lock_waits_per_s", title: "Lock waits per second" },
].map((metric) => ({ ...metric, format: format.compact }));
const RANGES_MS = { "5 min": 300_000, "15 min": 900_000, "1 hour": 3_600_000 };
/** The axis of a young cluster starts at this length and grows to the chosen range. */
const RANGE_MIN_MS = 60_000;
const TOOLTIP_ROWS_MAX = 6;
/** The tooltip describes the failovers within this share of the axis, or within one step. */
const INCIDENT_REACH = 0.02;
const state = { scope: "Total", range: "1 hour", cursorMs: null, cursorField: null };

export function chartsPanel() {
  const name = selectedName();
  const setScope = (scope) => {
    toggleSelection(null);
    update(state, { scope });
  };
  const tools = [
    name && button(["Only ", nodeName(name), " ✕"], () => toggleSelection(null)),
    choice("Lines", ["Total", "Per node"], name ? "" : state.scope, setScope),
    choice("Time range", Object.keys(RANGES_MS), state.range, (range) => update(state, { range })),
  ];
  const charts = (data) => {
    if (data.samples.length === 0) return empty("The first sample arrives within seconds.");
    // The colors come from the map, so the plots also depend on its nodes.
    const model = modelOf(data, state.range, state.scope, name, membersOf(map.data).length);
    const incidents = incidentsOn(model.axis);
    return [
      h(
        "div.charts",
        {},
        model.metrics.map((metric, idx) => chart(metric, model.plots[idx], model, incidents)),
      ),
      incidents.length > 0 && h("ul.legend", {}, h("li.key-marker", {}, "failover")),
    ];
  };
  return panel("Performance", tools, loaded(history, charts));
}

/** Returns the failovers on an axis. One after the last sample is drawn at the end. */
const incidentsOn = (axis) =>
  failovers()
    .filter((entry) => entry.timeMs >= axis.startMs)
    .map((entry) => ({ entry, position: Math.min(positionOf(axis, entry.timeMs), 1) }));

const modelOf = memoize((data, range, scope, selected) => {
  const endMs = data.samples.at(-1).timeMs;
  const samples = data.samples.filter((sample) => endMs - sample.timeMs <= RANGES_MS[range]);
  const times = samples.map((sample) => sample.timeMs);
  const startMs = Math.min(times[0], endMs - RANGE_MIN_MS);
  const axis = { times, startMs, endMs, stepMs: data.stepMs };
  const allNames = () => [...new Set(samples.flatMap((sample) => [...sample.nodes.keys()]))];
  const names = selected || scope === "Total" ? [selected] : allNames();
  const hasTransactions = samples.some((sample) => sample.total.transaction_rounds_per_s > 0);
  const metrics = hasTransactions ? [...METRICS, ...TRANSACTION_METRICS] : METRICS;
  const plots = metrics.map((metric) => {
    const lines = names.map((name) => ({
      color: name ? colorOf(name) : "var(--accent)",
      values: samples.map((sample) => figuresOf(sample, name)?.[metric.field]),
    }));
    return plot(lines, axis, metric);
  });
  return { samples, axis, metrics, plots };
});

/** @type {(sample: import("./history.js").Sample, name?: string) => object | undefined} */
const figuresOf = (sample, name) => (name ? sample.nodes.get(name) : sample.total);

function chart(metric, drawing, { samples, axis }, incidents) {
  const name = selectedName();
  const current = name
    ? overview.read()?.nodes.find((it) => it.name === name)
    : overview.read()?.total;
  const sample = samples.find((it) => it.timeMs === state.cursorMs);
  const value = metric.format((sample ? figuresOf(sample, name) : current)?.[metric.field]);
  const limit = metric.isBinary && current && `of ${format.bytes(current.memory_limit_bytes)}`;
  return h(
    "figure",
    {},
    h(
      "figcaption",
      {},
      h("span", {}, metric.title),
      h("strong", {}, value),
      h("small", {}, sample ? `at ${format.clock(sample.timeMs)}` : limit),
    ),
    h(
      "div.plot",
      {
        tabindex: 0,
        role: "img",
        "aria-label": `${metric.title}: ${value}`,
        ...cursorHandlers(metric, axis),
      },
      drawing,
      sample && cursor(metric, sample, axis, incidents),
      incidents.map((it) => h("div.marker", { style: { left: format.percent(it.position) } })),
    ),
  );
}

function cursorHandlers(metric, axis) {
  const moveTo = (timeMs) => {
    const nearer = (a, b) => (Math.abs(a - timeMs) < Math.abs(b - timeMs) ? a : b);
    update(state, { cursorMs: axis.times.reduce(nearer), cursorField: metric.field });
  };
  const hide = () => update(state, { cursorMs: null });
  return {
    onpointermove(event) {
      const { left, width } = event.currentTarget.getBoundingClientRect();
      moveTo(axis.startMs + ((event.clientX - left) / width) * (axis.endMs - axis.startMs));
    },
    onkeydown(event) {
      const step = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
      if (!step) return;
      moveTo(axis.times[axis.times.indexOf(state.cursorMs ?? axis.endMs) + step] ?? state.cursorMs);
    },
    onpointerleave: hide,
    onblur: hide,
  };
}

function cursor(metric, sample, axis, incidents) {
  const position = positionOf(axis, sample.timeMs);
  const reach = Math.max(INCIDENT_REACH, axis.stepMs / (axis.endMs - axis.startMs));
  const notes = incidents
    .filter((it) => Math.abs(it.position - position) <= reach)
    .slice(0, TOOLTIP_ROWS_MAX)
    .map(({ entry }) => h("p.incident", {}, `${format.clock(entry.timeMs)} ${describe(entry)[1]}`));
  const rows = [...sample.nodes]
    .sort(([, a], [, b]) => b[metric.field] - a[metric.field])
    .slice(0, TOOLTIP_ROWS_MAX)
    .map(([name, row]) => [nodeName(name), h("b", {}, metric.format(row[metric.field]))]);
  return h(
    "div.cursor",
    { style: { left: format.percent(position) } },
    state.cursorField === metric.field &&
      h("div.tooltip", { class: position > 0.5 && "flipped" }, rows, notes),
  );
}
