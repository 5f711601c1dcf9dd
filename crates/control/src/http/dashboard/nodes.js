// The table of nodes, with their figures and actions.

import * as actions from "./actions.js";
import { conditionOf, hasFailed, membersOf, selectedName, toggleSelection } from "./cluster.js";
import { h } from "./dom.js";
import * as format from "./format.js";
import { map, mayManage, overview, permissions, update } from "./store.js";
import { badge, button, gauge, loaded, nodeName, note, panel, select, table } from "./widgets.js";

const TONES = { active: "ok", draining: "busy", dead: "critical", unresponsive: "critical" };
/** Larger clusters can be filtered and sorted, and their failed nodes are listed first. */
const SMALL_CLUSTER_MAX = 6;
/** The figure by which each order sorts, highest first. */
const ORDERS = {
  "By zone": null,
  "By requests": "requests_per_s",
  "By p99": "p99_us",
  "By memory": "memory_used_bytes",
};
const state = { filter: "", order: "By zone" };

export function nodesPanel() {
  const isLarge = membersOf(map.read()).length > SMALL_CLUSTER_MAX;
  const filter = h("input", {
    type: "search",
    placeholder: "Name, zone or state",
    "aria-label": "Filter nodes",
    value: state.filter,
    oninput: (event) => update(state, { filter: event.target.value }),
  });
  const sort = (order) => update(state, { order });
  const tools = [
    isLarge && filter,
    isLarge && select("Sort nodes", Object.keys(ORDERS), state.order, sort),
    mayManage() && button("Rebalance", actions.rebalance),
    mayManage() && button("Add node", actions.chooseStandby, { class: "strong" }),
  ];
  const view = (cluster) =>
    nodeTable(isLarge ? filtered(rowsOf(cluster)) : rowsOf(cluster), cluster);
  const { may_manage, needs_admin_listener } = permissions.data;
  return panel(
    "Nodes",
    tools,
    h("div.cards", {}, loaded(map, view)),
    may_manage &&
      needs_admin_listener &&
      note("To change the cluster, open the dashboard on this node's --admin address."),
  );
}

function filtered(rows) {
  const figure = (row) => row[ORDERS[state.order]] ?? 0;
  const textOf = (node) => `${node.name} ${node.zone} ${conditionOf(node)}`.toLowerCase();
  return rows
    .filter((node) => textOf(node).includes(state.filter.toLowerCase()))
    .sort((a, b) => hasFailed(b) - hasFailed(a) || figure(b) - figure(a));
}

function rowsOf(cluster) {
  const figures = new Map(overview.read()?.nodes.map((node) => [node.name, node]));
  return membersOf(cluster).map((node) => ({
    ...(!hasFailed(node) && figures.get(node.name)),
    ...node,
  }));
}

function nodeTable(rows, cluster) {
  const memory = ({ memory_used_bytes: used, memory_limit_bytes: limit }) =>
    gauge(format.bytes(used), used / limit);
  return table(rows, [
    ["Node", (node) => identity(node, cluster.metadata.leader)],
    ["State", (node) => badge(conditionOf(node), TONES[conditionOf(node)])],
    ["Primaries", (node) => format.count(node.primaries), "number figure"],
    ["Replicas", (node) => format.count(node.copies), "number figure"],
    ["Req/s", (node) => format.compact(node.requests_per_s), "number figure"],
    ["p99", (node) => format.micros(node.p99_us), "number figure"],
    ["Round trip", (node) => format.micros(node.round_trip_us), "number figure"],
    ["Memory", memory, "number figure"],
    ...(mayManage() ? [["Actions", buttons, "number actions"]] : []),
  ]);
}

function identity(node, leader) {
  const details = [
    node.zone,
    node.id === leader && "leader",
    node.weight !== 1 && `weight ${node.weight}`,
  ];
  return [
    button(nodeName(node.name), () => toggleSelection(node.name), {
      class: "plain",
      title: node.http[0],
      "aria-pressed": selectedName() === node.name,
    }),
    h("small", {}, details.filter(Boolean).join(" · ")),
  ];
}

/** @param {import("./cluster.js").ClusterNode} node */
function buttons(node) {
  const action = (label, start) =>
    button(label, () => start(node), { class: "quiet", "aria-label": `${label} ${node.name}` });
  return [
    conditionOf(node) === "standby" && action("Add", actions.add),
    conditionOf(node) === "active" && action("Drain", actions.drain),
    action("Remove", actions.remove),
  ];
}
