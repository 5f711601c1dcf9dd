// Changes to the cluster. Each needs a confirmation, and one that moves slots first shows the
// result of the same request as a dry run.

import { request } from "./api.js";
import { conditionOf, hasFailed, membersOf } from "./cluster.js";
import { openDialog } from "./dialog.js";
import { h } from "./dom.js";
import * as format from "./format.js";
import { balancer, map, operations, update } from "./store.js";
import { button, empty, facts, failure, nodeName, table } from "./widgets.js";

/** @typedef {import("./cluster.js").ClusterNode} ClusterNode */
/**
 * @typedef {object} Action
 * @property {string} verb The label of the confirming button.
 * @property {string} subject
 * @property {string} effect
 * @property {boolean} [isDestructive]
 * @property {() => Promise<any>} [preview] Returns the plan.
 * @property {(plan: any) => Promise<unknown>} run
 */

/** Lists the nodes that can be added, and explains how to start one. */
export function chooseStandby() {
  const members = membersOf(map.data);
  const standbys = members.filter((node) => conditionOf(node) === "standby");
  const peer = members.find((node) => !hasFailed(node))?.peer[0] ?? "HOST:7381";
  const body = () => [
    h(
      "p",
      {},
      "Start a standby node, with the cluster's secret if it has one. It appears in the ",
      "list of nodes and holds no data until you add it.",
    ),
    h("pre", {}, `ringhold serve --standby --join ${peer}`),
    h(
      "div.row",
      {},
      standbys.map((node) => button(`Add ${node.name}`, () => add(node))),
    ),
  ];
  openDialog({ title: "Add a node", body });
}

/** @param {ClusterNode} node */
export const add = (node) =>
  confirmAction({
    verb: "Add",
    subject: node.name,
    effect: "The node receives its share of the slots. Keys stay available while they move.",
    ...planned(`cluster/nodes/${node.id}`, { method: "PATCH", json: { drain: false } }),
  });

/** @param {ClusterNode} node */
export const drain = (node) =>
  confirmAction({
    verb: "Drain",
    subject: node.name,
    effect: "The node gives its slots to the others and keeps running as a standby.",
    ...planned(`cluster/nodes/${node.id}`, { method: "PATCH", json: { drain: true } }),
  });

/** @param {ClusterNode} node */
export function remove(node) {
  const path = `cluster/nodes/${node.id}`;
  const options = { method: "DELETE" };
  const live = {
    effect: "The node gives its slots to the others and leaves the cluster. Its process exits.",
    ...planned(path, options),
  };
  const failed = {
    effect: "The cluster stops waiting for this node. Make sure that its process has stopped.",
    preview: () => request(`${path}?mode=dead&force=true&dry_run=true`, options),
    // Force the removal only if the confirmation has announced a loss.
    run: (plan) => request(`${path}?mode=dead&force=${plan.slots_lost > 0}`, options),
  };
  const mode = hasFailed(node) ? failed : live;
  confirmAction({ verb: "Remove", subject: node.name, isDestructive: true, ...mode });
}

export const rebalance = () =>
  confirmAction({
    verb: "Rebalance",
    subject: "the cluster",
    effect: "Slots move to their target nodes automatically. This tracks the remaining moves.",
    ...planned("cluster/rebalance", { method: "POST" }),
  });

/** @param {{enabled: boolean}} settings The balancer's current settings. */
export const toggleBalancer = ({ enabled }) =>
  confirmAction({
    verb: enabled ? "Pause" : "Resume",
    subject: "the balancer",
    effect: enabled
      ? "No slots move because of load, and such moves in progress stop. Failovers, repairs " +
        "and node changes still move slots."
      : "Slots move again when a node carries more than its share of the load.",
    run: () => request("cluster/balancer", { method: "PATCH", json: { enabled: !enabled } }),
  });

/** @param {{id: string, kind: string}} operation */
export const cancel = ({ id, kind }) =>
  confirmAction({
    verb: "Stop",
    subject: `operation ${id}`,
    effect:
      kind === "clear"
        ? "Keys that are already deleted stay deleted."
        : "The change is undone, and slots move to restore the earlier shares.",
    run: () => request(`cluster/operations/${encodeURIComponent(id)}`, { method: "DELETE" }),
  });

const planned = (path, options) => ({
  preview: () => request(`${path}?dry_run=true`, options),
  run: () => request(path, options),
});

/** @param {Action} action */
export function confirmAction({ verb, subject, effect, isDestructive, preview, run }) {
  // A plan is valid for one attempt.
  const state = { isReady: !preview, plan: null, error: null };
  preview?.().then(
    (plan) => update(state, { plan, isReady: true }),
    (error) => update(state, { error }),
  );
  const details = () => {
    if (state.error) return failure(state.error);
    return state.plan ? planView(state.plan) : empty("Computing what will move…");
  };
  openDialog({
    title: `${verb} ${subject}?`,
    body: () => [
      h("p", {}, effect),
      preview && h("div.stack", { "aria-live": "polite" }, details()),
    ],
    verb,
    isDestructive,
    isReady: () => state.isReady,
    run() {
      state.isReady = false;
      return run(state.plan).finally(() => {
        for (const resource of [map, operations, balancer]) resource.invalidate();
      });
    },
  });
}

function planView(plan) {
  const totals = facts({
    "Replicas to copy": format.count(plan.slots),
    "Estimated data": plan.bytes || !plan.slots ? format.bytes(plan.bytes) : "unknown",
    "Primaries to hand over": format.count(plan.hand_overs),
  });
  const loss = `All keys in ${format.plural(plan.slots_lost, "slot")} will be lost.`;
  return [
    plan.slots_lost > 0 && h("p.callout.critical", {}, loss),
    plan.warnings.map((text) => h("p.callout.warning", {}, `${format.capitalized(text)}.`)),
    plan.slots + plan.hand_overs > 0 ? totals : h("p.callout", {}, "Nothing will move."),
    plan.moves.length > 0 &&
      table(plan.moves, [
        ["From", (move) => (move.from ? nodeName(move.from) : "new replica")],
        ["To", (move) => nodeName(move.to)],
        ["Slots", (move) => format.count(move.slots), "number"],
        ["Data", (move) => format.bytes(move.bytes || null), "number"],
      ]),
  ];
}
