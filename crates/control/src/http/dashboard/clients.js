// The Redis clients of all nodes.

import { request } from "./api.js";
import { h } from "./dom.js";
import * as format from "./format.js";
import { Resource } from "./store.js";
import {
  badge,
  empty,
  loaded,
  nodeName,
  note,
  panel,
  select,
  table,
  textInput,
} from "./widgets.js";

const LIMIT = 200;
const ORDERS = {
  "Most commands": "commands",
  "Most memory": "memory",
  "Longest idle": "idle",
  Oldest: "age",
};
const FLAGS = { b: "blocked", P: "subscribed", x: "in MULTI", O: "monitor", t: "tracking" };
const state = { filter: "", order: "Most commands" };

const clients = new Resource(
  3000,
  () => {
    const query = { filter: state.filter.trim(), sort: ORDERS[state.order], limit: LIMIT };
    return request(`clients?${new URLSearchParams(query)}`);
  },
  "client|list",
);

export function clientsPanel() {
  const change = (field) => (value) => {
    state[field] = value;
    clients.invalidate();
  };
  const tools = [
    textInput("Filter clients", state.filter, change("filter"), {
      type: "search",
      placeholder: "Filter",
      title: "A node, address, name or user",
      maxlength: 64,
    }),
    select("Sort clients", Object.keys(ORDERS), state.order, change("order")),
  ];
  return panel("Clients", tools, loaded(clients, list));
}

function list({ clients: rows, count }) {
  if (count === 0) return empty(`No Redis client ${state.filter ? "matches" : "is connected"}.`);
  const seconds = (value) => (value ? format.millis(value * 1000) : "0 s");
  const shown = count > rows.length ? `The first ${rows.length} of ` : "";
  return [
    h(
      "div.cards",
      {},
      table(rows, [
        ["Client", identity],
        ["Node", (row) => nodeName(row.node)],
        ["User", (row) => row.user, "figure"],
        ["Namespace", (row) => row.namespace ?? "–", "figure"],
        ["Last command", activity, "figure"],
        ["Age", (row) => seconds(row.age_s), "number figure"],
        ["Idle", (row) => seconds(row.idle_s), "number figure"],
        ["Commands", (row) => format.compact(row.commands), "number figure"],
        ["Received", (row) => format.bytes(row.received_bytes), "number wide"],
        ["Sent", (row) => format.bytes(row.sent_bytes), "number wide"],
        ["Memory", (row) => format.bytes(row.memory_bytes), "number wide"],
      ]),
    ),
    note(`${shown}${format.plural(count, "connection")}, without those of HTTP and memcached.`),
  ];
}

const identity = (row) => [
  h("b", {}, row.name || row.address),
  h("small.flush", {}, [row.name && row.address, row.library].filter(Boolean).join(" · ")),
];

const activity = (row) => [
  h("code", {}, row.last_command?.replace("|", " ") ?? "–"),
  [...row.flags].map((flag) => FLAGS[flag] && [" ", badge(FLAGS[flag], "busy")]),
];
