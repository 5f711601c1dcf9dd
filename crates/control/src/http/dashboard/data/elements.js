// How the elements of each kind of collection are read and changed.
//
// HTTP has no `WATCH`, so a change that depends on what the user saw is a short script, or a
// command with a condition. None of them can create the key again after it has expired.

import { refusal } from "../api.js";
import { fromText } from "../bytes.js";
import { headOf, pairsOf } from "./commands.js";
import { GONE } from "./edit-key.js";
import { BytesField, choiceField, scoreField } from "./fields.js";
import { parsePattern } from "./pattern.js";

/** @typedef {import("./commands.js").Command} Command */
/**
 * @typedef {object} Reading
 * @property {(name: string, ...args: Command) => Promise<any>} call Runs a command on the key.
 * @property {(...commands: string[]) => boolean} may
 * @property {any} cursor `undefined` for the first page.
 * @property {number} count The rows for a page.
 * @property {number} length The elements in the collection.
 * @property {string} seek The text that filters the rows, or names the first.
 * @property {boolean} isReversed
 */
/**
 * @typedef {object} Change
 * @property {string[]} needs The commands that the user must be allowed to run.
 * @property {(row: any) => {read(): any, view(): any}[]} [fields] The form, whose values follow
 *   the row among the arguments of `command`.
 * @property {(key: string, row: any, ...values: any[]) => Command} command Replies 0 or null if
 *   its condition fails.
 * @property {string} [conflict] The meaning of that reply.
 */
/**
 * @typedef {object} Kind A row has a `name`, which identifies it, and may have a `value`.
 * @property {string[]} needs
 * @property {string} seekLabel
 * @property {[string, string]} [orders] The labels of the default and the reversed order.
 * @property {[title: string, property: string][]} columns
 * @property {(reading: Reading) => Promise<{rows: any[], next: any}>} read
 * @property {(key: string, row: any) => Command} [readValue] Reads a value that the page truncated.
 * @property {Change} add
 * @property {Change} [edit]
 * @property {Change} remove
 */

/** A filtered scan examines this many times the rows of a page in each request. */
const FILTER_FACTOR = 20;
const CHANGED = "Another client has changed or removed this element. Close this dialog to see it.";
const DUPLICATE = "This element exists already, or the key no longer does.";

const script = (source, key, ...args) => ["EVAL", source, 1, key, ...args];

const EDIT_FIELD = `
  if redis.call('HGET', KEYS[1], ARGV[1]) ~= ARGV[2] then return 0 end
  return redis.call('HSETEX', KEYS[1], 'KEEPTTL', 'FIELDS', 1, ARGV[1], ARGV[3])`;
const EDIT_AT_INDEX = `
  if redis.call('LINDEX', KEYS[1], ARGV[1]) ~= ARGV[2] then return 0 end
  return redis.call('LSET', KEYS[1], ARGV[1], ARGV[3])`;
/** A list removes only by value, so the element first gets a unique one. */
const REMOVE_AT_INDEX = `
  local old = redis.call('LINDEX', KEYS[1], ARGV[1])
  if not old or #old ~= tonumber(ARGV[3]) or old:sub(1, #ARGV[2]) ~= ARGV[2] then return 0 end
  redis.call('LSET', KEYS[1], ARGV[1], ARGV[4])
  return redis.call('LREM', KEYS[1], ARGV[5], ARGV[4])`;
/** Adds before it removes, because an empty set would lose its TTL. */
const EDIT_MEMBER = `
  if redis.call('SISMEMBER', KEYS[1], ARGV[1]) == 0 then return 0 end
  if ARGV[1] == ARGV[2] then return 1 end
  if redis.call('SADD', KEYS[1], ARGV[2]) == 0 then return 0 end
  return redis.call('SREM', KEYS[1], ARGV[1])`;
const EDIT_SCORE = `
  local old = redis.call('ZSCORE', KEYS[1], ARGV[1])
  if not old or tonumber(old) ~= tonumber(ARGV[2]) then return 0 end
  redis.call('ZADD', KEYS[1], ARGV[3], ARGV[1])
  return 1`;
const ADD_IF_EXISTS = `
  if redis.call('EXISTS', KEYS[1]) == 0 then return 0 end
  return redis.call(ARGV[1], KEYS[1], unpack(ARGV, 2))`;

const removal = (name) => ({ needs: [name], command: (key, row) => [name, key, row.name] });
const namedValues = (reply) => pairsOf(reply).map(([name, value]) => ({ name, value }));

/** @type {Record<string, Kind>} */
export const KINDS = {
  hash: {
    needs: ["hscan"],
    seekLabel: "Field prefix or pattern",
    columns: [
      ["Field", "name"],
      ["Value", "value"],
    ],
    read: readFields,
    readValue: (key, row) => ["HGET", key, row.name],
    add: {
      needs: ["hsetex"],
      fields: () => [new BytesField("Field"), new BytesField("Value", "", 6)],
      command: (key, _, ...pair) => ["HSETEX", key, "XX", "FNX", "FIELDS", 1, ...pair],
      conflict: DUPLICATE,
    },
    edit: {
      needs: ["eval", "hget", "hsetex"],
      fields: (row) => [new BytesField("Value", row.value, 10)],
      command: (key, row, value) => script(EDIT_FIELD, key, row.name, row.value, value),
      conflict: CHANGED,
    },
    remove: removal("hdel"),
  },
  list: {
    needs: ["lrange"],
    seekLabel: "Start at index",
    columns: [
      ["Index", "name"],
      ["Element", "value"],
    ],
    read: readList,
    readValue: (key, row) => ["LINDEX", key, row.name],
    add: {
      needs: ["lpushx", "rpushx"],
      fields: () => [new BytesField("Element", "", 6), choiceField("End", ["Tail", "Head"])],
      command: (key, _, value, end) => [end === "Head" ? "LPUSHX" : "RPUSHX", key, value],
      conflict: GONE,
    },
    edit: {
      needs: ["eval", "lindex", "lset"],
      fields: (row) => [new BytesField("Element", row.value, 10)],
      command: (key, row, value) => script(EDIT_AT_INDEX, key, row.name, row.value, value),
      conflict: CHANGED,
    },
    remove: {
      needs: ["eval", "lindex", "lset", "lrem"],
      command(key, { name, value, nearerEnd }) {
        const marker = `removed-${crypto.getRandomValues(new Uint32Array(4)).join("-")}`;
        return script(REMOVE_AT_INDEX, key, name, headOf(value), value.length, marker, nearerEnd);
      },
      conflict: CHANGED,
    },
  },
  set: {
    needs: ["sscan"],
    seekLabel: "Member prefix or pattern",
    columns: [["Member", "name"]],
    read: (reading) => scan("SSCAN", reading, (reply) => reply.map((name) => ({ name }))),
    add: {
      needs: ["eval", "exists", "sadd"],
      fields: () => [new BytesField("Member", "", 3)],
      command: (key, _, member) => script(ADD_IF_EXISTS, key, "SADD", member),
      conflict: DUPLICATE,
    },
    edit: {
      needs: ["eval", "sismember", "sadd", "srem"],
      fields: (row) => [new BytesField("Member", row.name, 3)],
      command: (key, row, member) => script(EDIT_MEMBER, key, row.name, member),
      conflict: "The new member exists already, or another client has removed the old one.",
    },
    remove: removal("srem"),
  },
  zset: {
    needs: ["zrange", "zscan"],
    seekLabel: "Member prefix or pattern",
    orders: ["Lowest first", "Highest first"],
    columns: [
      ["Member", "name"],
      ["Score", "value"],
    ],
    read: (reading) => (reading.seek ? scan("ZSCAN", reading, namedValues) : readRanks(reading)),
    add: {
      needs: ["eval", "exists", "zadd"],
      fields: () => [new BytesField("Member"), scoreField()],
      command: (key, _, member, score) => script(ADD_IF_EXISTS, key, "ZADD", "NX", score, member),
      conflict: DUPLICATE,
    },
    edit: {
      needs: ["eval", "zscore", "zadd"],
      fields: (row) => [scoreField(row.value)],
      command: (key, row, score) => script(EDIT_SCORE, key, row.name, row.value, score),
      conflict: CHANGED,
    },
    remove: removal("zrem"),
  },
  stream: {
    needs: ["xrange", "xrevrange"],
    seekLabel: "Start at ID",
    orders: ["Newest first", "Oldest first"],
    columns: [
      ["ID", "name"],
      ["Fields", "fields"],
    ],
    read: readEntries,
    add: {
      needs: ["xadd"],
      fields: () => [new BytesField("Field"), new BytesField("Value", "", 6)],
      command: (key, _, ...pair) => ["XADD", key, "NOMKSTREAM", "*", ...pair],
      conflict: GONE,
    },
    remove: removal("xdel"),
  },
};

/** Scans until a page is at least half full, which may take long with a filter. */
async function scan(name, { call, cursor = "0", count, seek }, rowsOf) {
  const filter = seek ? ["MATCH", parsePattern(seek).glob] : [];
  const options = ["COUNT", seek ? count * FILTER_FACTOR : count, ...filter];
  const rows = [];
  let next = cursor;
  do {
    const [after, reply] = await call(name, next, ...options);
    rows.push(...rowsOf(reply));
    next = after;
  } while (next !== "0" && rows.length < count / 2);
  return { rows, next: next === "0" ? null : next };
}

async function readFields(reading) {
  const page = await scan("HSCAN", reading, namedValues);
  const rows = page.rows.filter((row) => typeof row.name === "string");
  if (rows.length > 0 && reading.may("hpttl")) {
    const ttls = await reading.call("HPTTL", "FIELDS", rows.length, ...rows.map((it) => it.name));
    for (const [idx, row] of rows.entries()) {
      if (ttls[idx] >= 0) row.expiresAt = Date.now() + Number(ttls[idx]);
    }
  }
  return page;
}

async function readList({ call, cursor, count, length, seek }) {
  if (!/^(-?\d{1,10})?$/.test(seek)) throw refusal("An index is an integer, such as 100 or -10.");
  const start = cursor ?? Math.max(0, Number(seek) + (seek < 0 ? length : 0));
  const values = await call("LRANGE", start, start + count - 1);
  const rows = values.map((value, idx) => {
    const index = start + idx;
    return { name: String(index), value, nearerEnd: index < length / 2 ? 1 : -1 };
  });
  return { rows, next: start + count < length ? start + count : null };
}

async function readRanks({ call, cursor: start = 0, count, length, isReversed }) {
  const order = isReversed ? ["REV"] : [];
  const reply = await call("ZRANGE", start, start + count - 1, ...order, "WITHSCORES");
  return { rows: namedValues(reply), next: start + count < length ? start + count : null };
}

async function readEntries({ call, cursor, count, seek, isReversed }) {
  const [name, first, last] = isReversed ? ["XRANGE", "-", "+"] : ["XREVRANGE", "+", "-"];
  const entries = await call(name, cursor ?? (fromText(seek) || first), last, "COUNT", count + 1);
  const rows = entries.slice(0, count).map(([id, flat]) => ({ name: id, fields: pairsOf(flat) }));
  return { rows, next: entries[count]?.[0] ?? null };
}
