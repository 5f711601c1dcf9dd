// A command line for Redis commands.
//
// Each command is a request of its own, so the console itself keeps the state that a connection
// would: the namespace, and the commands since `MULTI`. Its history stays in memory, because
// commands may contain passwords.

import { openDialog } from "../dialog.js";
import { h } from "../dom.js";
import {
  chooseNamespace,
  chosenNamespace,
  lostNamespace,
  may,
  permissions,
  redraw,
  update,
} from "../store.js";
import { button, formRow, note, panel, textInput } from "../widgets.js";
import { fieldsOf, run, transact } from "./commands.js";
import { parseLine, replyText, syntaxText } from "./console-text.js";
import { namespacePicker } from "./namespace.js";

const ENTRIES_MAX = 100;
const LINE_LEN_MAX = 64 * 1024;
/** The bytes of each string that a reply shows. */
const STRING_LEN_MAX = 16 * 1024;
/** The limit of `POST /v1/commands`. */
const QUEUED_MAX = 1000;
const SUGGESTIONS_MAX = 12;
/** The commands that need a confirmation, with their effect. */
const DANGEROUS = {
  flushall: "All keys of the 16 numbered databases are deleted.",
  flushdb: "All keys of the namespace are deleted.",
  swapdb: "The two databases exchange all of their keys.",
};
const CANCELED = "Canceled. The command may still have taken effect.";

const state = {
  text: "",
  /** @type {{prompt: string, line: string, output?: string, isError?: boolean}[]} */
  entries: [],
  history: [],
  /** The position in the history, counted from its end, or 0 for a new line. */
  recalled: 0,
  /** @type {{namespace: string, commands: import("./commands.js").Command[]} | null} */
  queue: null,
  /** @type {AbortController | null} Set while a command runs. */
  abort: null,
};
/** @type {Map<string, {syntax: string, summary: string} | null>} */
const docs = new Map();

export function consolePanel() {
  const clear = button("Clear", () => update(state, { entries: [] }));
  const intro =
    "Enter Redis commands as in redis-cli. Tab completes a name, and the arrow keys recall " +
    "earlier lines.";
  const input = textInput("Command", state.text, (text) => update(state, { text, recalled: 0 }), {
    class: "grow command",
    placeholder: state.queue ? "The next command, EXEC or DISCARD" : "GET greeting",
    onkeydown,
  });
  return panel(
    "Console",
    [namespacePicker(), clear],
    h(
      "div.transcript",
      { role: "log", tabindex: 0, "aria-label": "Replies" },
      h("div", {}, state.entries.length ? state.entries.map(entryView) : note(intro)),
    ),
    formRow(
      submit,
      input,
      state.abort ? button("Cancel", () => state.abort.abort()) : h("button.strong", {}, "Run"),
    ),
    h("p.note.hint", {}, hint()),
  );
}

const entryView = ({ prompt, line, output, isError }) =>
  h(
    "div.exchange",
    {},
    h("code", {}, h("span.prompt", {}, prompt), " ", h("b", {}, line)),
    h("pre", { class: isError && "critical" }, output ?? "…"),
  );

/** A transaction stays in its namespace, whatever is chosen meanwhile. */
const namespace = () => state.queue?.namespace ?? lostNamespace() ?? chosenNamespace() ?? "default";

function submit() {
  const line = state.text.trim();
  if (!line || state.abort) return;
  const target = namespace();
  const shown = line.length > LINE_LEN_MAX ? `${line.slice(0, 80)}…` : line;
  const entry = { prompt: `${target}${state.queue ? "(TX)" : ""}>`, line: shown };
  const start = () => {
    state.entries = [...state.entries, entry].slice(-ENTRIES_MAX);
    if (shown === line) {
      state.history = [...state.history.filter((it) => it !== line), line].slice(-ENTRIES_MAX);
    }
    update(state, { text: "", recalled: 0 });
    document.querySelector(".transcript")?.scrollTo(0, 0);
    execute(line, target).then(
      (output) => update(entry, { output }),
      (error) => update(entry, { output: `(error) ${error.message}`, isError: true }),
    );
  };
  const name = line.match(/^["']?(\w+)/)?.[1].toLowerCase();
  if (!Object.hasOwn(DANGEROUS, name) || !may(name)) return start();
  openDialog({
    title: `Run ${name.toUpperCase()} in ${target}?`,
    body: () => h("p", {}, DANGEROUS[name]),
    verb: "Run",
    isDestructive: true,
    run: async () => start(),
  });
}

/** Returns the output for a line that was entered in the namespace `target`. */
async function execute(line, target) {
  if (line.length > LINE_LEN_MAX) {
    throw new Error("The line is longer than 65,536 characters. Use redis-cli or the HTTP API.");
  }
  const command = parseLine(line);
  const [name, { queue }] = [command[0].toLowerCase(), state];
  if (name === "exec" || name === "discard") {
    if (!queue) throw new Error(`ERR ${name.toUpperCase()} without MULTI`);
    state.queue = null;
    return name === "exec" ? send(transact, target, queue.commands) : "OK";
  }
  if (name === "multi") {
    if (queue) throw new Error("ERR MULTI calls can not be nested");
    state.queue = { namespace: target, commands: [] };
    return "OK";
  }
  if (queue) {
    if (queue.commands.length === QUEUED_MAX)
      throw new Error("The transaction is full: EXEC or DISCARD it.");
    queue.commands.push(command);
    return "QUEUED";
  }
  if (name === "select" && command.length === 2) return select(command[1]);
  return send(run, target, command);
}

/** Takes the number of a database, or the name of a namespace. */
function select(target) {
  const name = target === "0" ? "default" : target.replace(/^\d+$/, "db$&");
  if (!permissions.data.namespaces.includes(name)) {
    throw new Error("There is no such namespace, or you have no access to it.");
  }
  chooseNamespace(name);
  return "OK";
}

async function send(method, target, payload) {
  if (target === lostNamespace()) {
    throw new Error("This namespace is gone, or you have lost access to it. SELECT another one.");
  }
  state.abort = new AbortController();
  const { signal } = state.abort;
  try {
    // A blocking command may wait for as long as the user does.
    const options = { truncate: STRING_LEN_MAX, signal, timeoutMs: 0 };
    const reply = await method(target, payload, options);
    return reply === "OK" ? reply : replyText(reply);
  } catch (error) {
    throw signal.aborted ? new Error(CANCELED) : error;
  } finally {
    update(state, { abort: null });
  }
}

function onkeydown(event) {
  const step = { ArrowUp: 1, ArrowDown: -1 }[event.key];
  if (step) {
    event.preventDefault();
    const recalled = Math.max(0, Math.min(state.recalled + step, state.history.length));
    if (recalled === state.recalled) return;
    update(state, { recalled, text: recalled ? state.history.at(-recalled) : "" });
  } else if (event.key === "Tab" && !event.shiftKey) {
    const text = completion();
    // With nothing to complete, the key moves the focus as usual.
    if (text.length <= state.text.length) return;
    event.preventDefault();
    update(state, { text });
  }
}

/** Returns the allowed commands that start with the line, in upper case. */
function suggestions() {
  const start = state.text.trimStart().toLowerCase().replace(/ +/, "|");
  const names = start ? permissions.data.commands.filter((name) => name.startsWith(start)) : [];
  const isSubcommand = (name) => name.includes("|");
  return names
    .filter((name) => isSubcommand(name) === isSubcommand(start))
    .map((name) => name.toUpperCase().replace("|", " "))
    .sort();
}

/** Returns the longest text that all suggestions start with. */
function completion() {
  const names = suggestions();
  if (names.length <= 1) return names.length ? `${names[0]} ` : "";
  const [first, last] = [names[0], names.at(-1)];
  const len = [...first].findIndex((char, idx) => char !== last[idx]);
  return len < 0 ? first : first.slice(0, len);
}

function hint() {
  const [first, second] = state.text.trimStart().toLowerCase().split(/ +/, 2);
  const names = suggestions();
  const name = [`${first}|${second}`, first].find((it) => may(it));
  if (second === undefined || names.length > 1) return names.slice(0, SUGGESTIONS_MAX).join("  ");
  const doc = name && docsOf(name);
  const usage = doc && `${name.toUpperCase().replace("|", " ")} ${doc.syntax}`;
  return doc && [h("code", {}, usage), " ", doc.summary];
}

/** Returns the documentation of a command, and starts to load it if it is missing. */
function docsOf(name) {
  if (!docs.has(name) && may("command|docs")) {
    docs.set(name, null);
    run(chosenNamespace() ?? "default", ["COMMAND", "DOCS", name]).then(
      ([, reply = []]) => {
        const { summary, arguments: args = [] } = fieldsOf(reply);
        docs.set(name, { summary, syntax: syntaxText(args) });
        redraw();
      },
      // The command works without its hint.
      () => null,
    );
  }
  return docs.get(name);
}
