// The panel of the selected key.

import { excerpt } from "../bytes.js";
import { h } from "../dom.js";
import * as format from "../format.js";
import { badge, button, empty, facts, failure, nodeName, note, panel } from "../widgets.js";
import { CollectionViewer } from "./collection.js";
import { deleteKey, expireKey, renameKey } from "./edit-key.js";
import { selection, TYPES, ttlText } from "./inspection.js";
import { StreamViewer } from "./stream.js";
import { StringViewer } from "./string.js";

const NAME_LEN_MAX = 2048;
const VIEWERS = { string: StringViewer, stream: StreamViewer };

/** The viewer of the selected key, which keeps its position when the key is loaded again. */
let shown = null;

export function detailsPanel() {
  const inspection = selection.current;
  if (!inspection) {
    const hint =
      "Select a key to see its value, or enter one and choose Explain to see why it misses.";
    return panel("Details", null, empty(hint));
  }
  const { namespace, key, revision, error } = inspection;
  return panel(
    "Details",
    [badge(namespace), button("Refresh", () => inspection.load()), actions(inspection)],
    h("code.key-name", {}, excerpt(key, NAME_LEN_MAX) || '""'),
    revision === 0 ? empty("Loading…") : error ? failure(error) : content(inspection),
  );
}

function actions(inspection) {
  const action = (label, start, ...commands) =>
    inspection.entry && inspection.may(...commands) && button(label, () => start(inspection));
  return [
    action("Set TTL", expireKey, "pexpire"),
    action("Rename", renameKey, "renamenx"),
    action("Delete", deleteKey, "del"),
  ];
}

function content(inspection) {
  const { entry, location, explanation } = inspection;
  return [
    entry ? entryFacts(entry) : absence(explanation),
    entry?.type in TYPES && viewerOf(inspection).view(),
    location && h("div.stack.location", {}, locationFacts(location)),
  ];
}

function viewerOf(inspection) {
  const { entry, revision } = inspection;
  if (shown?.inspection !== inspection || shown.type !== entry.type) {
    shown?.viewer.stop();
    const viewer = new (VIEWERS[entry.type] ?? CollectionViewer)(inspection);
    shown = { inspection, type: entry.type, viewer };
  }
  if (shown.revision !== revision) shown.viewer.reload();
  shown.revision = revision;
  return shown.viewer;
}

function absence(explanation) {
  // A key may be written between the two requests.
  if (!explanation || explanation.state === "present") {
    return h("p.callout.warning", {}, "The key does not exist.");
  }
  const { state, summary, advice } = explanation;
  const label = badge(state.replace("-", " "), "warning");
  return h("p.callout.warning", {}, label, " ", summary, " ", advice);
}

function entryFacts({ type, length, memory, expiresAt }) {
  const count = (unit) => (unit === "byte" ? format.bytes(length) : format.plural(length, unit));
  return facts({
    Type: type,
    Length: length === undefined ? "–" : count(TYPES[type].unit),
    Memory: format.bytes(memory),
    TTL: ttlText(expiresAt, "no expiry"),
  });
}

const locationFacts = ({ slot, primary, replicas, why }) => [
  facts({
    Slot: slot,
    Primary: primary ? nodeName(primary.name) : "none",
    "Other replicas": replicas.length ? replicas.map((node) => [nodeName(node.name), " "]) : "none",
  }),
  note(`Placement: ${why}`),
];
