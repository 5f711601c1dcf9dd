// The modal dialog, for confirmations, forms and values that need more space.

import { h, render } from "./dom.js";
import { redraw, update } from "./store.js";
import { button, failure, note } from "./widgets.js";

/** @typedef {import("./dom.js").Content} Content */
/**
 * @typedef {object} Dialog
 * @property {string} title
 * @property {() => Content} body
 * @property {boolean} [isWide]
 * @property {string} [verb] The label of the button that calls `run`.
 * @property {() => Promise<unknown>} [run] The dialog closes if it succeeds.
 * @property {() => boolean} [isReady] Whether `run` may be called, by default always.
 * @property {boolean} [isDestructive]
 */

const element = document.querySelector("dialog");
/** The latest dialog. A late reply for an earlier one must not affect it. */
let current = null;

/** @param {Dialog} dialog */
export function openDialog(dialog) {
  current = { ...dialog, id: (current?.id ?? 0) + 1, isBusy: false, error: null };
  show();
}

export const closeDialog = () => element.close();

/** Renders the dialog if it is open. */
export function drawDialog() {
  if (element.open) render(element, view(current));
}

function show() {
  render(element, view(current));
  if (!element.open) element.showModal();
  element.querySelector("input, textarea, footer button").focus();
}

function view(dialog) {
  const { id, title, body, verb, isReady, isDestructive, isWide, isBusy, error } = dialog;
  const onsubmit = (event) => {
    event.preventDefault();
    submit(dialog);
  };
  const submitProps = {
    class: isDestructive ? "strong danger" : "strong",
    disabled: isBusy || isReady?.() === false,
  };
  return h(
    "form",
    { key: id, class: isWide && "roomy", onsubmit },
    h("h2", { id: "dialog-title" }, title),
    h("div.stack", {}, body()),
    h("div.outcome", { role: "status" }, error && [failure(error), note(outcomeOf(error))]),
    h("footer.row", {}, button("Close", closeDialog), verb && h("button", submitProps, verb)),
  );
}

const outcomeOf = (error) =>
  error.isInDoubt ? "The change may still take effect." : "Nothing has changed.";

async function submit(dialog) {
  if (dialog.isBusy) return;
  update(dialog, { isBusy: true, error: null });
  try {
    await dialog.run();
    if (current === dialog) closeDialog();
  } catch (error) {
    dialog.error = error;
    if (current === dialog && !element.open) show();
  }
  dialog.isBusy = false;
  redraw();
}
