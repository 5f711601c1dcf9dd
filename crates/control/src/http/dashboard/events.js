// Follows the cluster's event stream, starting with the events that the node has retained.
// It uses `fetch`, because `EventSource` cannot send credentials in a header.

import { pause, send } from "./api.js";
import { demand, health, map, redraw } from "./store.js";

/**
 * @typedef {object} Entry
 * @property {string} kind The event's name.
 * @property {number} timeMs
 * @property {number} [endMs] The time of the last slot event in the entry.
 * @property {any} data For slot events, the total `slots` and the sets `from` and `to`.
 */

const ENTRIES_MAX = 300;
/** Slot events of one kind share an entry until they pause for this long. */
const MERGE_MS = 5000;
/** Time for which the ring shows a failover or a handover. */
const RECENT_MS = 8000;
const RETRY_MS = 1000;
/** The node sends a keep-alive every ten seconds. */
const IDLE_MAX_MS = 25_000;

/** @type {{entries: Entry[], error: Error | null}} The entries are ordered newest first. */
export const timeline = { entries: [], error: null };

const moves = new Map();
let lastId = 0;
/** The node's clock minus the browser's. */
let clockOffsetMs = 0;
/** @type {AbortController | null} */
let connection = null;

/** @returns {{kind: string, from: string, to: string, slots: number}[]} */
export function recentMoves() {
  for (const [key, move] of moves) {
    if (Date.now() + clockOffsetMs - move.timeMs > RECENT_MS) moves.delete(key);
  }
  return [...moves.values()];
}

/** @type {() => Entry[]} Returns the failovers and resets in the timeline. */
export const failovers = () =>
  timeline.entries.filter(({ kind }) => kind === "failover" || kind === "reset");

/** Opens the stream, unless it is open or has just failed. */
export async function followEvents() {
  if (connection) return;
  connection = new AbortController();
  const { signal } = connection;
  try {
    demand("info");
    const headers = { "last-event-id": lastId };
    const response = await send("cluster/events", { signal, timeoutMs: 0, headers });
    clockOffsetMs = Date.parse(response.headers.get("date")) - Date.now() || 0;
    timeline.error = null;
    await consume(response.body.pipeThrough(new TextDecoderStream()).getReader());
  } catch (error) {
    // The health banner reports a lost connection.
    timeline.error = error.status ? error : null;
  }
  await pause(RETRY_MS);
  connection = null;
}

/** Closes the stream. The next one resumes after the last complete batch. */
export const closeEvents = () => connection?.abort();

async function consume(reader) {
  const batch = [];
  let rest = "";
  for (;;) {
    const watchdog = setTimeout(closeEvents, IDLE_MAX_MS);
    const { value, done } = await reader.read().finally(() => clearTimeout(watchdog));
    if (done) return;
    const blocks = (rest + value).split("\n\n");
    rest = blocks.pop();
    for (const block of blocks) {
      const [, kind, json] = block.match(/event: (\S+)\ndata: (.*)/s) ?? [];
      if (kind) receive(kind, JSON.parse(json), batch);
    }
    redraw();
  }
}

// The `map` event ends a batch and carries its time.
function receive(kind, data, batch) {
  if (kind === "map") {
    for (const event of batch.splice(0)) record({ ...event, timeMs: data.time_ms });
    lastId = data.index;
    map.invalidate();
    health.invalidate();
  } else if (kind === "notice") {
    // A notice repeats while its cause lasts.
    timeline.entries = timeline.entries.filter((entry) => entry.data.message !== data.message);
    record({ kind, data, timeMs: Date.now() + clockOffsetMs });
  } else if (kind !== "filling" && !(kind === "missed" && data.after === 0)) {
    batch.push({ kind, data });
  }
}

/** @param {Entry} event */
function record(event) {
  const { kind, data, timeMs } = event;
  if (kind === "failover" || kind === "hand-over") {
    moves.set(JSON.stringify([data.from, data.to]), { ...data, kind, timeMs });
  }
  if (data.change === "gone") {
    const previous = timeline.entries.find(
      (it) => it.kind === "node" && it.data.node === data.node,
    );
    if (previous?.data.change === "draining") data.change = "left";
  }
  if ("slots" in data) {
    const entry = slotEntry(kind, timeMs);
    entry.endMs = timeMs;
    const total = entry.data;
    total.slots += data.slots;
    if (data.from) total.from.add(data.from);
    if (data.to) total.to.add(data.to);
  } else {
    timeline.entries.unshift(event);
  }
  timeline.entries.splice(ENTRIES_MAX);
}

function slotEntry(kind, timeMs) {
  for (const entry of timeline.entries) {
    if (!("slots" in entry.data)) break;
    if (entry.kind === kind && timeMs - entry.endMs <= MERGE_MS) return entry;
  }
  timeline.entries.unshift({ kind, timeMs, data: { slots: 0, from: new Set(), to: new Set() } });
  return timeline.entries[0];
}
