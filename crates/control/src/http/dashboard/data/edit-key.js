// Dialogs that create, rename, expire and delete a key.

import { refusal } from "../api.js";
import { openDialog } from "../dialog.js";
import { h } from "../dom.js";
import { may, update } from "../store.js";
import { select } from "../widgets.js";
import { run } from "./commands.js";
import { BytesField, scoreField, ttlField } from "./fields.js";
import { announceEdit, inspect, keyName, ttlText } from "./inspection.js";

/** @typedef {import("./inspection.js").Inspection} Inspection */

const EXISTS = "A key with this name exists already. Choose another name, or delete that key.";
export const GONE = "The key no longer exists.";

/** Runs the command in `ARGV[2...]` on a key that does not exist, and sets the TTL `ARGV[1]`. */
const CREATE = `
  if redis.call('EXISTS', KEYS[1]) == 1 then return false end
  redis.call(ARGV[2], KEYS[1], unpack(ARGV, 3))
  if ARGV[1] ~= '' then redis.call('PEXPIRE', KEYS[1], ARGV[1]) end
  return 1`;

const pair = () => [new BytesField("Field"), new BytesField("Value", "", 4)];

/** For each type, the command that creates it, and the fields for its arguments. */
const CREATORS = {
  string: { command: ["set"], fields: () => [new BytesField("Value", "", 6)] },
  hash: { command: ["hset"], fields: pair },
  list: { command: ["rpush"], fields: () => [new BytesField("Element", "", 4)] },
  set: { command: ["sadd"], fields: () => [new BytesField("Member")] },
  zset: { command: ["zadd"], fields: () => [scoreField(), new BytesField("Member")] },
  stream: { command: ["xadd", "*"], fields: pair },
};

export const creatableTypes = () =>
  Object.keys(CREATORS).filter((type) =>
    may(CREATORS[type].command[0], ...(type === "string" ? [] : ["eval", "exists", "pexpire"])),
  );

/** @param {string} namespace */
export function createKey(namespace) {
  const [name, ttl, state] = [new BytesField("Key"), ttlField("the namespace's default"), {}];
  const setType = (type) => update(state, { type, fields: CREATORS[type].fields() });
  setType(creatableTypes()[0]);
  openDialog({
    title: `New key in ${namespace}`,
    body: () => [
      name.view(),
      h("label", {}, "Type", select("Type", creatableTypes(), state.type, setType)),
      h("div.stack", { key: state.type }, ...state.fields.map((field) => field.view())),
      ttl.view(),
    ],
    verb: "Create",
    async run() {
      const [key, ttlMs, args] = [name.read(), ttl.read(), state.fields.map((it) => it.read())];
      const command =
        state.type === "string"
          ? ["SET", key, ...args, "NX", ...(ttlMs ? ["PX", ttlMs] : [])]
          : ["EVAL", CREATE, 1, key, ttlMs ?? "", ...CREATORS[state.type].command, ...args];
      if (!(await run(namespace, command))) throw refusal(EXISTS);
      announceEdit(namespace, key, { isNew: true });
      inspect(namespace, key);
    },
  });
}

/** @param {Inspection} inspection */
export function renameKey({ namespace, key }) {
  const name = new BytesField("New name", key);
  openDialog({
    title: "Rename the key",
    body: () => name.view(),
    verb: "Rename",
    async run() {
      const target = name.read();
      if (target === key) return;
      if (!(await run(namespace, ["RENAMENX", key, target]))) throw refusal(EXISTS);
      announceEdit(namespace, key);
      announceEdit(namespace, target, { isNew: true });
      inspect(namespace, target);
    },
  });
}

/** @param {Inspection} inspection */
export function expireKey(inspection) {
  const { key, entry } = inspection;
  const mayPersist = entry.expiresAt !== null && inspection.may("persist");
  const ttl = ttlField("30s, 5m, 1h30m or 7d");
  const current = () =>
    entry.expiresAt === null
      ? "The key does not expire."
      : `Remaining TTL: ${ttlText(entry.expiresAt)}.`;
  async function apply(ttlMs) {
    if (ttlMs === null) await inspection.run(["PERSIST", key]);
    else if (!(await inspection.run(["PEXPIRE", key, ttlMs]))) throw refusal(GONE);
  }
  openDialog({
    title: "Set the TTL",
    body: () => [
      h("p", {}, current(), mayPersist && " Leave the field empty to remove it."),
      ttl.view(),
    ],
    verb: "Save",
    isReady: () => mayPersist || ttl.text.trim() !== "",
    run: () => inspection.change(apply(ttl.read())),
  });
}

/** @param {Inspection} inspection */
export const deleteKey = (inspection) =>
  confirmRemoval(inspection, "key", inspection.key, () => inspection.run(["DEL", inspection.key]));

/**
 * Asks before a key or a part of it is deleted.
 * @param {Inspection} inspection
 * @param {string} noun
 * @param {import("../bytes.js").Bytes} name
 * @param {() => Promise<unknown>} remove
 */
export const confirmRemoval = (inspection, noun, name, remove) =>
  openDialog({
    title: `Delete this ${noun}?`,
    body: () => [h("pre", {}, keyName(name)), h("p", {}, "This cannot be undone.")],
    verb: "Delete",
    isDestructive: true,
    run: () => inspection.change(remove()),
  });
