// Draws the ring. From the outside in: zones, node names, primaries, one band for each other
// replica, and arrows for slots that are moving. Positions are in turns, clockwise from the top.

import {
  colorOf,
  conditionOf,
  hasFailed,
  membersOf,
  SLOT_COUNT,
  selectedName,
  toggleSelection,
} from "./cluster.js";
import { h, memoize } from "./dom.js";
import { recentMoves } from "./events.js";
import * as format from "./format.js";
import { map, update } from "./store.js";
import { choice, loaded, panel } from "./widgets.js";

/** @typedef {{start: number, end: number}} Span */
/** @typedef {{slots: number, owners: (number | null)[], syncing: number[]}} Group */

const RADIUS = { zoneName: 199, zone: 187, primary: 163, replicas: 143, arrow: 116, center: 76 };
const PRIMARY_WIDTH = 34;
const REPLICAS_WIDTH_MAX = 22;
const CHARACTER_WIDTH = 8;
const ARROW_STEPS = 32;
/** More arrows than this cannot be told apart. */
const ARROWS_MAX = 6;
const state = { order: "By node" };

export function ringPanel() {
  const orders = ["By node", "By slot"];
  const legend = ["primary", "replica", "missing", "moving", "failover"];
  return panel(
    "Ring",
    choice("Order", orders, state.order, (order) => update(state, { order })),
    loaded(map, ring),
    h(
      "ul.legend",
      {},
      legend.map((kind) => h("li", { class: `key-${kind}` }, kind)),
    ),
  );
}

function ring(cluster) {
  const { bands, sectors, transfers } = layoutOf(cluster, state.order);
  const label = `${cluster.served} of ${SLOT_COUNT} slots served, ${cluster.moving} moving`;
  const moves = mainMoves([...recentMoves(), ...transfers]);
  return h(
    "svg.ring",
    { viewBox: "-210 -210 420 420", role: "img", "aria-label": label },
    h("g", {}, bands.map(band)),
    h("g", {}, sectors.map(sector)),
    h("g", {}, state.order === "By node" ? zones(sectors) : slotNumbers()),
    h(
      "g",
      {},
      moves.map((move) => arrow(move, sectors)),
    ),
    center(cluster),
  );
}

/** Picks the failovers if there are any, and otherwise the largest move between each two nodes. */
function mainMoves(all) {
  const failovers = all.filter((move) => move.kind === "failover");
  const moves = (failovers.length ? failovers : all).toSorted((a, b) => b.slots - a.slots);
  const byPair = Map.groupBy(moves, ({ from, to }) => JSON.stringify([from, to].sort()));
  return [...byPair.values()].map(([largest]) => largest).slice(0, ARROWS_MAX);
}

const layoutOf = memoize((cluster, order) => {
  const nodes = new Map(membersOf(cluster).map((node) => [node.id, node]));
  const ranges = cluster.slots.map((range) => ({
    slots: range.last - range.first + 1,
    owners: [range.primary, ...range.replicas],
    syncing: range.syncing ?? [],
    start: range.first / SLOT_COUNT,
    end: (range.last + 1) / SLOT_COUNT,
  }));
  const { groups, sectors } =
    order === "By node" ? arrangeByNode(ranges, nodes) : { groups: ranges, sectors: [] };
  // A single node is not expected to have further replicas.
  const depth = nodes.size > 1 ? cluster.settings.replicas : 1;
  return { sectors, bands: bandsOf(groups, nodes, depth), transfers: transfersOf(ranges, nodes) };
});

/** Gives each node a sector in proportion to its primaries, or a small one if it has none. */
function arrangeByNode(ranges, nodes) {
  const byPrimary = Map.groupBy(ranges, (range) => range.owners[0]);
  const ids = [...new Set([...nodes.keys(), ...byPrimary.keys()])];
  const gap = ids.length > 1 ? Math.min(0.007, 0.12 / ids.length) : 0;
  const vacant = Math.min(0.07, 0.6 / ids.length);
  const perSlot = (1 - gap * ids.length - vacant * (ids.length - byPrimary.size)) / SLOT_COUNT;
  const groups = [];
  let position = -gap / 2;
  const sectors = ids.map((id) => {
    position += gap;
    const start = position;
    const alike = Map.groupBy(byPrimary.get(id) ?? [], (it) => `${it.owners}/${it.syncing}`);
    for (const key of [...alike.keys()].sort()) {
      const end = position + slotsIn(alike.get(key)) * perSlot;
      groups.push({ ...alike.get(key)[0], start: position, end });
      position = end;
    }
    if (alike.size === 0) position += vacant;
    return { node: nodes.get(id), start, end: position, isVacant: alike.size === 0 };
  });
  return { groups, sectors: sectors.filter(({ node }) => node) };
}

/** @type {(groups: Group[]) => number} */
const slotsIn = (groups) => groups.reduce((sum, group) => sum + group.slots, 0);

/** Builds one path per node and band, so fragmented slots add no elements. */
function bandsOf(groups, nodes, depth) {
  const bands = new Map();
  let depthMax = depth;
  for (const { owners, syncing, start, end } of groups) {
    const ids = [...owners, ...syncing];
    depthMax = Math.max(depthMax, ids.length);
    for (let level = 0; level < Math.max(depth, ids.length); level++) {
      const node = nodes.get(ids[level]);
      const isSyncing = level >= owners.length;
      const key = `${level} ${node?.id} ${isSyncing}`;
      if (!bands.has(key)) bands.set(key, { node, level, isSyncing, spans: [] });
      const { spans } = bands.get(key);
      if (spans.at(-1)?.end === start) spans.at(-1).end = end;
      else spans.push({ start, end });
    }
  }
  const pitch = REPLICAS_WIDTH_MAX / Math.max(2, depthMax - 1);
  return [...bands.values()].map(({ spans, ...band }) => {
    const radius = band.level ? RADIUS.replicas - (band.level - 0.5) * pitch : RADIUS.primary;
    const width = band.level ? pitch * 0.85 : PRIMARY_WIDTH;
    return { ...band, width, d: spans.map((span) => arc(radius, span)).join("") };
  });
}

function transfersOf(ranges, nodes) {
  const transfers = new Map();
  for (const { owners, syncing, slots } of ranges) {
    for (const target of syncing) {
      const [from, to] = [owners[0], target].map((id) => nodes.get(id)?.name);
      const key = `${owners[0]} ${target}`;
      const total = slots + (transfers.get(key)?.slots ?? 0);
      transfers.set(key, { kind: "sync", from, to, slots: total });
    }
  }
  return [...transfers.values()];
}

function band({ node, level, isSyncing, width, d }) {
  const shape = { d, "stroke-width": width };
  if (!node || hasFailed(node)) {
    return h("path.missing", shape, h("title", {}, level ? "Missing replica" : "No live primary"));
  }
  const role = isSyncing ? "syncing" : level ? "replica" : "primary";
  const isDimmed = selectedName() && selectedName() !== node.name;
  return h(
    `path.band.${role}`,
    {
      ...shape,
      class: isDimmed && "dimmed",
      stroke: colorOf(node.name),
      onclick: () => toggleSelection(node.name),
    },
    h("title", {}, `${node.name}: ${role}`),
  );
}

function sector({ node, isVacant, ...span }) {
  const tone = hasFailed(node) ? "critical" : isVacant ? "idle" : null;
  return h(
    "g.sector",
    { class: tone },
    h("title", {}, `${node.name}: ${conditionOf(node)}`),
    isVacant && h("path.vacant", { d: arc(RADIUS.primary, span), "stroke-width": PRIMARY_WIDTH }),
    nodeLabel(node, span),
  );
}

function nodeLabel(node, span) {
  const text = hasFailed(node) ? `✕ ${node.name}` : node.name;
  const curved = curvedLabel(`node-${node.id}`, text, RADIUS.primary, span);
  const transform = `translate(${point(RADIUS.primary, (span.start + span.end) / 2)})`;
  const level = (text) => h("text", { transform, dy: "0.35em" }, text);
  if (!curved) return hasFailed(node) && level("✕");
  return text.length * CHARACTER_WIDTH <= PRIMARY_WIDTH ? level(text) : curved;
}

function zones(sectors) {
  return [...Map.groupBy(sectors, ({ node }) => node.zone)].map(([zone, members], idx) => {
    const span = { start: members[0].start, end: members.at(-1).end };
    return (
      zone &&
      h(
        "g.zone",
        {},
        h("path.bracket", { d: arc(RADIUS.zone, span) }),
        curvedLabel(`zone-${idx}`, zone, RADIUS.zoneName, span),
      )
    );
  });
}

function slotNumbers() {
  return Array.from({ length: 8 }, (_, idx) => {
    const span = { start: (idx - 0.5) / 8, end: (idx + 0.5) / 8 };
    const text = format.count((SLOT_COUNT * idx) / 8);
    return h("g.zone", {}, curvedLabel(`slot-${idx}`, text, RADIUS.zone + 6, span));
  });
}

/** Writes upright text along a span. Long names keep their end, which tells hosts apart. */
function curvedLabel(id, text, radius, { start, end }) {
  const lenMax = Math.floor(((end - start) * 2 * Math.PI * radius) / CHARACTER_WIDTH);
  if (lenMax < Math.min(text.length, 3)) return null;
  const shown = text.length > lenMax ? `…${text.slice(1 - lenMax)}` : text;
  const isBelow = Math.abs((start + end) / 2 - 0.5) < 0.25;
  return [
    h("path", { id, d: arc(radius, isBelow ? { start: end, end: start } : { start, end }) }),
    h("text", { dy: "0.35em" }, h("textPath", { href: `#${id}`, startOffset: "50%" }, shown)),
  ];
}

function arrow({ kind, from, to }, sectors) {
  const [source, target] = [from, to].map((name) => sectors.find(({ node }) => node.name === name));
  if (!source || !target) return null;
  // Arrows leave and arrive off center, so that a head does not cover the tail of another.
  const start = source.start * 0.55 + source.end * 0.45;
  const end = target.start * 0.45 + target.end * 0.55;
  // An arrow takes the shorter way around the text in the center, with a lane for each direction.
  const sweep = end - start - Math.round(end - start);
  const tail = RADIUS.arrow - 8;
  const depth = tail - RADIUS.center - (sweep > 0 ? 8 : 0);
  const points = Array.from({ length: ARROW_STEPS + 1 }, (_, step) => {
    const phase = (Math.PI * step) / ARROW_STEPS;
    return point(
      tail - depth * Math.sin(phase) ** 0.7,
      start + (sweep * (1 - Math.cos(phase))) / 2,
    );
  });
  const head = [point(RADIUS.arrow + 2, end), point(tail, end - 0.008), point(tail, end + 0.008)];
  return h(
    `g.arrow.${kind}`,
    { class: kind === "failover" ? "critical" : "busy" },
    h("title", {}, `${format.capitalized(kind)} from ${from} to ${to}`),
    h("path", { d: `M${point(RADIUS.arrow, start)} ${points.join(" ")}` }),
    h("polygon", { points: head.join(" ") }),
  );
}

function center(cluster) {
  const members = membersOf(cluster);
  const up = members.filter((node) => !hasFailed(node));
  // Without a quorum, the map still counts the slots of a failed primary as served.
  const served = Math.min(
    cluster.served,
    up.reduce((sum, node) => sum + node.primaries, 0),
  );
  const [slots, condition] = [
    [SLOT_COUNT - served, "slots down"],
    [cluster.moving, "slots moving"],
    [members.length > 1 && cluster.degraded, "slots degraded"],
    [SLOT_COUNT, "slots"],
  ].find(([slots]) => slots > 0);
  return h(
    "g.center",
    {},
    h("text.figure", { y: -12 }, `${up.length}/${members.length}`),
    h("text", { y: 7 }, "nodes up"),
    h("text.detail", { y: 25 }, `${format.count(slots)} ${condition}`),
  );
}

function point(radius, turn) {
  const angle = turn * 2 * Math.PI;
  return `${(radius * Math.sin(angle)).toFixed(2)},${(-radius * Math.cos(angle)).toFixed(2)}`;
}

/** @type {(radius: number, span: Span) => string} Uses two arcs, as one cannot close a circle. */
function arc(radius, { start, end }) {
  const to = (turn) => `A${radius},${radius} 0 0 ${Number(end > start)} ${point(radius, turn)}`;
  return `M${point(radius, start)}${to((start + end) / 2)}${to(end)}`;
}
