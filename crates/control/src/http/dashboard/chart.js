// Draws a time series as SVG. The plot stretches to its container, and the labels are HTML.

import { h } from "./dom.js";
import { clock } from "./format.js";

/** @typedef {{color: string, values: (number | null | undefined)[]}} Line */
/** @typedef {{times: number[], startMs: number, endMs: number, stepMs: number}} TimeAxis */
/** @typedef {{format: import("./format.js").Format, max?: number, isBinary?: boolean}} Scale */

const SIZE = 1000;
/** Above this many points in a chart, consecutive samples are reduced to their extremes. */
const POINTS_MAX = 6000;

/** @type {(axis: TimeAxis, timeMs: number) => number} Returns a position from 0 to 1. */
export const positionOf = (axis, timeMs) => (timeMs - axis.startMs) / (axis.endMs - axis.startMs);

/** @type {(lines: Line[], axis: TimeAxis, scale: Scale) => import("./dom.js").Content} */
export function plot(lines, axis, scale) {
  const peak = Math.max(0, ...lines.map((line) => Math.max(...line.values.map((it) => it ?? 0))));
  const top = scale.max ?? roundUp(peak || 1, scale);
  const stride = Math.ceil((2 * lines.length * axis.times.length) / POINTS_MAX);
  const paths = lines.map(({ color, values }) => {
    const runs = runsOf(values, axis, top).map((run) => extremes(run, stride));
    const area = (run) => `M${run[0][0]},${SIZE}L${run.join(" ")}V${SIZE}Z`;
    return h(
      "g",
      { style: { color } },
      lines.length === 1 && h("path.area", { d: runs.map(area).join("") }),
      h("path.line", { d: runs.map((run) => `M${run.join(" ")}h0`).join("") }),
    );
  });
  const times = [axis.startMs, (axis.startMs + axis.endMs) / 2, axis.endMs];
  return [
    h(
      "svg",
      {
        viewBox: `0 0 ${SIZE} ${SIZE}`,
        preserveAspectRatio: "none",
        class: lines.length > 8 && "dense",
      },
      h("path.grid", { d: [0, SIZE / 2, SIZE].map((y) => `M0,${y}H${SIZE}`).join("") }),
      paths,
    ),
    h(
      "div.axis.y",
      {},
      [top, top / 2, 0].map((value) => h("span", {}, scale.format(value))),
    ),
    h(
      "div.axis.x",
      {},
      times.map((time) => h("span", {}, clock(time))),
    ),
  ];
}

function roundUp(value, { isBinary }) {
  if (isBinary) return 2 ** Math.ceil(Math.log2(value));
  const unit = 10 ** Math.floor(Math.log10(value));
  return unit * [1, 2, 3, 4, 6, 8, 10].find((factor) => factor * unit >= value);
}

/** Splits a line into runs of points, so that a time without data stays blank. */
function runsOf(values, axis, top) {
  const runs = [];
  let previousMs = -Infinity;
  for (const [idx, value] of values.entries()) {
    if (value == null) continue;
    const timeMs = axis.times[idx];
    if (timeMs - previousMs > axis.stepMs * 1.5) runs.push([]);
    runs
      .at(-1)
      .push([positionOf(axis, timeMs), 1 - value / top].map((it) => Math.round(it * SIZE)));
    previousMs = timeMs;
  }
  return runs;
}

/** Keeps the lowest and the highest of every `stride` points, so that no spike disappears. */
function extremes(points, stride) {
  if (stride <= 2) return points;
  const kept = [];
  for (let idx = 0; idx < points.length; idx += stride) {
    const bucket = points.slice(idx, idx + stride).sort((a, b) => a[1] - b[1]);
    kept.push(...[bucket[0], bucket.at(-1)].sort((a, b) => a[0] - b[0]));
  }
  return kept;
}
