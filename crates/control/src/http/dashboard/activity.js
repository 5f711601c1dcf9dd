// The event timeline, operations with their progress, and the balancer's decisions.

import { cancel, toggleBalancer } from "./actions.js";
import { h } from "./dom.js";
import { timeline } from "./events.js";
import * as format from "./format.js";
import { balancer, health, mayManage, operations, polled } from "./store.js";
import { badge, button, empty, failure, loaded, note, panel, withCode } from "./widgets.js";

const decisions = polled("cluster/balancer/log", 3000);
const plan = polled("cluster/balancer/plan", 5000);

const NODE_CHANGES = {
  joined: ["ok", "joined the cluster"],
  gone: ["critical", "is down"],
  left: ["idle", "left the cluster"],
  removed: ["idle", "was removed"],
  weight: ["idle", "has a new weight"],
  zone: ["idle", "has a new zone"],
};

/** @type {(entry: import("./events.js").Entry) => [tone: string, text: string]} */
export function describe({ kind, data }) {
  const [slots, replicas] = ["slot", "replica"].map((noun) => format.plural(data.slots, noun));
  const [from, to] = [data.from, data.to].map((set) => format.names([...(set ?? [])].sort()));
  switch (kind) {
    case "node": {
      const [tone, change] = NODE_CHANGES[data.change] ?? ["busy", `is now ${data.change}`];
      return [tone, `Node ${data.node} ${change}`];
    }
    case "failover":
      return ["critical", `${slots} failed over${from && ` from ${from}`} to ${to || "no node"}`];
    case "reset":
      return ["critical", `${slots} lost every replica and restarted empty on ${to}`];
    case "hand-over":
      return ["busy", `${slots} handed over from ${from} to ${to}`];
    case "restored":
      return ["ok", `${slots} loaded from the snapshot of ${to}`];
    case "filled":
      return ["ok", `${replicas} synced to ${to}`];
    case "removed":
      return ["idle", `${replicas} dropped from ${from}`];
    case "balancer":
      return ["busy", `Balancer: ${data.text}`];
    case "notice":
      return ["warning", format.capitalized(data.message)];
    case "settings":
      return ["idle", "The cluster settings changed"];
    case "missed":
      return ["idle", "This node has no record of some earlier events"];
    default:
      return ["idle", kind];
  }
}

const timelineItem = (timeMs, tone, text) =>
  h("li", { class: tone }, h("time", {}, format.time(timeMs)), h("span", {}, withCode(text)));

/** @param {number} [limit] The number of entries to show, by default all. */
export function eventsPanel(limit) {
  const items = timeline.entries
    .slice(0, limit)
    .map((it) => timelineItem(it.timeMs, ...describe(it)));
  const placeholder =
    !timeline.error && empty("The cluster has not changed since this node started.");
  return panel(
    "Events",
    limit && h("a", { href: "#activity" }, "Show all"),
    timeline.error && failure(timeline.error),
    items.length ? h("ol.timeline", {}, items) : placeholder,
  );
}

export function operationsPanel() {
  const view = ({ operations }) =>
    operations.length
      ? h("ul.stack.scroll", {}, operations.toReversed().map(operation))
      : empty("Node changes and bulk deletions appear here with their progress.");
  return panel("Operations", null, loaded(operations, view));
}

/** Returns the panel of running operations, or `null` if there are none. */
export function runningPanel() {
  const running = operations.read()?.operations.filter((it) => it.state === "running");
  return running?.length
    ? panel("In progress", null, h("ul.stack", {}, running.map(operation)))
    : null;
}

function operation(it) {
  const isRunning = it.state === "running";
  const mayStop = isRunning && !it.cannot_cancel && mayManage();
  const title = `${format.capitalized(it.kind)} ${it.node ?? it.namespace ?? ""}`;
  const details = [
    format.time(it.started_ms),
    `${format.count(it.slots_done)} of ${format.plural(it.slots_total, "slot")}`,
    it.deleted != null && `${format.plural(it.deleted, "key")} deleted`,
    it.bytes_total && `${format.bytes(it.bytes_done)} of ${format.bytes(it.bytes_total)}`,
    it.remaining_ms && `about ${format.millis(it.remaining_ms)} left`,
    !isRunning && `took ${format.millis(it.elapsed_ms)}`,
  ];
  return h(
    "li",
    {},
    h(
      "div.row",
      {},
      h("b", {}, title),
      badge(it.phase?.replace("_", " ") ?? it.state, { running: "busy", done: "ok" }[it.state]),
      mayStop && button("Stop", () => cancel(it), { class: "quiet" }),
    ),
    isRunning &&
      h("progress", { max: it.slots_total || 1, value: it.slots_done, "aria-label": title }),
    note(details.filter(Boolean).join(" · ")),
    it.warnings?.map((text) => note(`Warning: ${text}.`)),
  );
}

export function balancerPanel() {
  const settings = balancer.read();
  const tools = settings && [
    settings.enabled ? badge("running", "ok") : badge("paused", "warning"),
    mayManage() && button(settings.enabled ? "Pause" : "Resume", () => toggleBalancer(settings)),
  ];
  // The plan needs a load report from every node.
  const hasPlan = settings?.enabled && health.data?.status === "ok";
  const item = (decision) => timelineItem(decision.at_ms, "busy", decision.text);
  const log = ({ decisions }) =>
    decisions.length
      ? h("ol.timeline.scroll", {}, decisions.toReversed().map(item))
      : empty("The balancer has made no decision yet.");
  return panel(
    "Balancer",
    tools,
    hasPlan && loaded(plan, ({ why }) => h("p", {}, why)),
    loaded(decisions, log),
  );
}
