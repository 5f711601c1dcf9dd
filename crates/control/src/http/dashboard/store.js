// State that several panels share. A resource is polled only while a rendered panel reads it.

import { refusal, request } from "./api.js";

const HEALTH_TIMEOUT_MS = 4000;
/** Minimum pause between two loads of a resource, however often it is invalidated. */
const PAUSE_MIN_MS = 200;

/** Dispatches `change` when the page must be rendered again. */
export const changes = new EventTarget();

export const redraw = () => changes.dispatchEvent(new Event("change"));

/**
 * Changes fields of a panel's state and redraws the page.
 * @template T
 * @param {T} state
 * @param {Partial<T>} fields
 */
export function update(state, fields) {
  Object.assign(state, fields);
  redraw();
}

/** The latest result of a periodic request, of which at most one is in flight. */
export class Resource {
  /** @type {any} The last successful result. */
  data = null;
  /** @type {import("./api.js").ApiError | null} */
  error = null;
  #isLoading = false;
  #isStale = true;
  #loadedAt = -Infinity;

  /**
   * @param {number} periodMs
   * @param {(previous: any) => Promise<any>} load
   * @param {string} [command] The command whose permission the request needs.
   */
  constructor(periodMs, load, command) {
    this.periodMs = periodMs;
    this.load = load;
    this.command = command;
  }

  /** Returns the current data, and starts a refresh if one is due. */
  read() {
    const ageMax = this.#isStale ? PAUSE_MIN_MS : this.periodMs;
    if (!this.#isLoading && performance.now() - this.#loadedAt >= ageMax) this.#refresh();
    return this.data;
  }

  /** Brings the next refresh forward. */
  invalidate() {
    this.#isStale = true;
    redraw();
  }

  async #refresh() {
    this.#isLoading = true;
    this.#isStale = false;
    try {
      if (this.command) demand(this.command);
      this.data = await this.load(this.data);
      this.error = null;
    } catch (error) {
      this.error = error;
      if (error.status === 403) this.data = null;
    }
    this.#isLoading = false;
    this.#loadedAt = performance.now();
    redraw();
  }
}

/** @type {(path: string, periodMs: number, command?: string) => Resource} */
export const polled = (path, periodMs, command = "info") =>
  new Resource(periodMs, () => request(path), command);

/** The namespace that the user has chosen. By default the node picks one that the user may use. */
const choice = { namespace: null, lost: null };

/** The user's permissions in the current namespace, which is `permissions.data.namespace`. */
export const permissions = new Resource(10_000, async () => {
  const { namespace } = choice;
  if (namespace === null) return request("permissions");
  return request(`permissions?ns=${encodeURIComponent(namespace)}`).catch((error) => {
    if (error.status !== 404) throw error;
    if (choice.namespace === namespace) Object.assign(choice, { namespace: null, lost: namespace });
    return request("permissions");
  });
});

/** Returns the chosen namespace, or `null` if the user has access to none. */
export const chosenNamespace = () => choice.namespace ?? permissions.data.namespace;

/** @param {string} namespace */
export function chooseNamespace(namespace) {
  Object.assign(choice, { namespace, lost: null });
  permissions.invalidate();
}

/** Returns the namespace that was chosen until it was deleted or became inaccessible, if any. */
export const lostNamespace = () => choice.lost;

/** @type {(...commands: string[]) => boolean} Takes names such as `client|list`. */
export const may = (...commands) => commands.every((it) => permissions.data.commands.includes(it));

/** Returns whether the user may change the cluster through this listener. */
export const mayManage = () =>
  permissions.data.may_manage && !permissions.data.needs_admin_listener;

/** Fails as the node would, but without an entry in its log of refusals. */
export function demand(command) {
  if (!may(command)) throw refusal(`This needs the permission for ${command}.`, 403);
}

export const localNode = polled("node", 10_000);
export const map = new Resource(5000, () => request("cluster"));
export const overview = polled("cluster/overview", 2000);
export const operations = polled("cluster/operations", 1500);
export const balancer = polled("cluster/balancer", 3000);
export const namespaces = polled("ns", 5000);
export const health = new Resource(
  450,
  () => request("cluster/health", { timeoutMs: HEALTH_TIMEOUT_MS }),
  "info",
);
