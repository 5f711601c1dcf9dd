// The banner that states the cluster's health and the remedy.

import { hasFailed, membersOf } from "./cluster.js";
import { h } from "./dom.js";
import { plural } from "./format.js";
import { health, localNode, map, may, permissions } from "./store.js";
import { withCode } from "./widgets.js";

const SYMBOLS = { ok: "✓", warning: "!", critical: "✕", idle: "…" };
const LINKS_MAX = 5;

/** Returns whether the node that served the page is unreachable. */
export const isDisconnected = () =>
  [0, 502, 504].includes((permissions.data && may("info") ? health : permissions).error?.status);

export function healthBanner() {
  if (permissions.data && !may("info") && !isDisconnected()) return null;
  const { status, summary, remedy, problems = [] } = report();
  const others = problems.filter((problem) => problem.summary !== summary);
  return h(
    "section.health",
    { class: status, role: "status", "aria-label": "Health" },
    h("span.symbol", { "aria-hidden": true }, SYMBOLS[status]),
    h(
      "div",
      {},
      h("h2", {}, summary),
      remedy && h("p", {}, withCode(remedy)),
      others.length > 0 && otherProblems(others),
      isDisconnected() && otherDashboards(),
    ),
  );
}

function report() {
  const data = permissions.data && health.read();
  if (isDisconnected()) {
    return {
      status: "critical",
      summary: `The connection to ${localNode.data?.node ?? "the node"} is lost.`,
      remedy: "The figures below are out of date. This page reconnects automatically.",
    };
  }
  const { error } = permissions.data ? health : permissions;
  if (error) return { status: "warning", summary: error.message };
  return data ?? { status: "idle", summary: "Connecting…" };
}

function otherProblems(problems) {
  return h(
    "details",
    {},
    h("summary", {}, plural(problems.length, "more problem")),
    problems.map((it) => h("p", {}, h("b", {}, it.summary), " ", withCode(it.remedy ?? ""))),
  );
}

function otherDashboards() {
  const links = membersOf(map.data)
    .filter((node) => node.name !== localNode.data?.node && !hasFailed(node) && node.http.length)
    .slice(0, LINKS_MAX)
    .map((node) => h("a", { href: `http://${node.http[0]}/` }, node.name));
  return links.length > 0 && h("p.row", {}, "Open the dashboard of another node:", links);
}
