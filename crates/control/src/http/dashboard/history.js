// Keeps the last hour of figures. After the first request, only the newest samples are fetched.

import { request } from "./api.js";
import { Resource } from "./store.js";

/**
 * @typedef {object} Sample
 * @property {number} timeMs
 * @property {Record<string, number | null>} total
 * @property {Map<string, Record<string, number | null>>} nodes
 */

const HOUR_MS = 3_600_000;
/** The newest samples are fetched again, because some nodes may not have taken them yet. */
const OVERLAP_MS = 15_000;

/** The data is `{samples: Sample[], stepMs: number, unreported: string[]}`, oldest sample first. */
export const history = new Resource(5000, load, "info");

async function load(previous) {
  const known = previous?.samples ?? [];
  const query =
    known.length && !previous.hasGaps ? `?since=${known.at(-1).timeMs - OVERLAP_MS}` : "";
  const reply = await request(`cluster/history${query}`);
  const byTime = new Map(known.map((sample) => [sample.timeMs, sample]));
  for (const [idx, timeMs] of reply.time_ms.entries()) {
    const reported = reply.nodes.filter((node) => node.memory_used_bytes[idx] !== null);
    // A node takes its history with it when it fails, so an earlier reply may be more complete.
    if (reported.length < (byTime.get(timeMs)?.nodes.size ?? 1)) continue;
    const nodes = new Map(reported.map(({ name, ...series }) => [name, rowOf(series, idx)]));
    byTime.set(timeMs, { timeMs, total: rowOf(reply.total, idx), nodes });
  }
  const all = [...byTime.values()].sort((a, b) => a.timeMs - b.timeMs);
  const samples = all.filter((sample) => all.at(-1).timeMs - sample.timeMs <= HOUR_MS);
  // A node that responds again has samples that are older than the overlap.
  const hasGaps = previous?.unreported.some((name) => !reply.unreported.includes(name)) ?? false;
  return { samples, stepMs: reply.step_ms, unreported: reply.unreported, hasGaps };
}

function rowOf(series, idx) {
  const row = {};
  for (const field in series) row[field] = series[field][idx];
  return row;
}
