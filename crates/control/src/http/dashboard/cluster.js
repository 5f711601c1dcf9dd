// The order, color, condition and selection of nodes, which are the same in every panel.

import { memoize } from "./dom.js";
import { health, map, update } from "./store.js";

/**
 * @typedef {object} ClusterNode A node of `GET /v1/cluster`.
 * @property {number} id
 * @property {string} name
 * @property {string} zone
 * @property {string} state
 * @property {boolean} alive
 * @property {number} primaries
 * @property {number} copies
 */

export const SLOT_COUNT = 16384;
/** Red is reserved for failures. */
const PALETTE = [
  "#5b7cfa",
  "#14b8a6",
  "#c678f0",
  "#e8a33d",
  "#38b6f0",
  "#84b83c",
  "#ec7fb4",
  "#8a93b8",
  "#b08a62",
];
const { compare } = new Intl.Collator("en", { numeric: true });
const selection = { name: null };

/** @type {(cluster: any) => ClusterNode[]} Lists the members by zone and name. */
export const membersOf = memoize((cluster) =>
  (cluster?.nodes ?? [])
    .filter((node) => node.state !== "removed")
    .sort((a, b) => compare(a.zone, b.zone) || compare(a.name, b.name)),
);

const memberNamed = (name) => membersOf(map.data).find((node) => node.name === name);

/** Colors by zone when there are more nodes than colors that people can tell apart. */
const colorsOf = memoize((members) => {
  const zones = [...new Set(members.map((node) => node.zone))];
  const ids = members.map((node) => node.id).sort((a, b) => a - b);
  const isByZone = members.length > PALETTE.length && zones.length > 1;
  const idxOf = (node) => (isByZone ? zones.indexOf(node.zone) : ids.indexOf(node.id));
  return new Map(members.map((node) => [node.name, PALETTE[idxOf(node) % PALETTE.length]]));
});

/** @type {(name: string) => string} */
export const colorOf = (name) => colorsOf(membersOf(map.data)).get(name) ?? "var(--muted)";

/** @type {(node: ClusterNode) => string} Returns the node's state, unless the node has failed. */
export function conditionOf(node) {
  if (!node.alive) return "dead";
  return health.data?.unresponsive.includes(node.name) ? "unresponsive" : node.state;
}

/** @type {(node: ClusterNode) => boolean} */
export const hasFailed = (node) => conditionOf(node) !== node.state;

/** @type {() => string | undefined} Returns the name of the node that the overview focuses on. */
export const selectedName = () => memberNamed(selection.name)?.name;

/** @type {(name: string | null) => void} */
export const toggleSelection = (name) =>
  update(selection, { name: selection.name === name ? null : name });
