// The sign-in form.

import { signIn } from "./api.js";
import { h } from "./dom.js";
import { update } from "./store.js";

const state = { message: null };

export function loginPage() {
  const field = (label, props) => h("label", {}, label, h("input", props));
  return h(
    "main.login",
    {},
    h(
      "form.panel",
      { onsubmit },
      h("h1", {}, h("img", { src: "dashboard/icon.svg", alt: "" }), "Sign in to Ringhold"),
      field("User name (optional)", { name: "user", autocomplete: "username" }),
      field("Password", {
        name: "password",
        type: "password",
        autocomplete: "current-password",
        required: true,
        autofocus: true,
      }),
      state.message && h("p.callout.critical", { role: "alert" }, state.message),
      h("button.strong", {}, "Sign in"),
    ),
  );
}

/** @param {SubmitEvent} event */
async function onsubmit(event) {
  event.preventDefault();
  const form = new FormData(event.target);
  try {
    await signIn(form.get("user").trim(), form.get("password"));
    location.reload();
  } catch (error) {
    const message = error.status === 401 ? "The user name or password is wrong." : error.message;
    update(state, { message });
  }
}
