// The HTTP client and its credentials. URLs are relative, so a proxy may add a path prefix.

import { fromText } from "./bytes.js";

const CREDENTIALS = "ringhold-authorization";
/** Longer than the ten seconds for which a node waits for a change to commit. */
const TIMEOUT_MS = 15_000;
/** The attempts of a repeatable request and the pause between them, which outlast a failover. */
const ATTEMPTS_MAX = 8;
const RETRY_MS = 1000;

/** Dispatches `unauthorized` when the node rejects the stored credentials. */
export const session = new EventTarget();

export class ApiError extends Error {
  /**
   * @param {number} status The HTTP status, or 0 if there was no response.
   * @param {{code?: string, detail?: string, outcome?: string}} problem
   */
  constructor(status, problem) {
    super(problem.detail ?? `The node responded with status ${status}.`);
    this.status = status;
    this.code = problem.code;
    this.isInDoubt = problem.outcome !== "not_applied";
  }
}

/** @type {(detail: string, status?: number) => ApiError} An error after which nothing changed. */
export const refusal = (detail, status = 400) =>
  new ApiError(status, { detail, outcome: "not_applied" });

export const hasCredentials = () => sessionStorage.getItem(CREDENTIALS) !== null;

/**
 * Verifies credentials, and keeps them until the tab is closed.
 * @param {string} user Empty for a password without a user.
 * @param {string} password
 */
export async function signIn(user, password) {
  const authorization = user
    ? `Basic ${btoa(fromText(`${user}:${password}`))}`
    : `Bearer ${fromText(password)}`;
  await request("permissions", { headers: { authorization } });
  sessionStorage.setItem(CREDENTIALS, authorization);
}

/** Forgets the credentials and everything that was loaded with them. */
export function signOut() {
  sessionStorage.removeItem(CREDENTIALS);
  location.reload();
}

/**
 * Sends a request to a path below `/v1/`.
 * @param {string} path
 * @param {RequestInit & {json?: object, timeoutMs?: number}} options A `timeoutMs` of 0 is none.
 * @returns {Promise<Response>}
 * @throws {ApiError} Unless the status is 2xx.
 */
export async function send(
  path,
  { json, headers, signal, timeoutMs = TIMEOUT_MS, ...options } = {},
) {
  const authorization = sessionStorage.getItem(CREDENTIALS);
  const response = await fetch(`v1/${path}`, {
    cache: "no-store",
    signal: AbortSignal.any([signal, timeoutMs && AbortSignal.timeout(timeoutMs)].filter(Boolean)),
    body: json && JSON.stringify(json),
    headers: {
      ...(authorization && { authorization }),
      ...(json && { "content-type": "application/json" }),
      ...headers,
    },
    ...options,
  }).catch(noResponse);
  if (response.ok) return response;
  const problem = await response.json().catch(() => ({}));
  // A node accepts a host name that it does not know only with a valid password.
  const status = problem.code === "foreign-host" ? 401 : response.status;
  if (status === 401) session.dispatchEvent(new Event("unauthorized"));
  throw new ApiError(status, problem);
}

/** @type {(...args: Parameters<typeof send>) => Promise<any>} Returns the response's JSON. */
export const request = async (...args) => (await send(...args)).json().catch(noResponse);

/** @type {(ms: number) => Promise<void>} */
export const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

/**
 * Repeats a request while the cluster is briefly unavailable.
 * @template T
 * @param {() => Promise<T>} attempt Must be safe to repeat.
 * @param {AbortSignal} signal
 * @returns {Promise<T>}
 */
export async function withRetries(attempt, signal) {
  for (let count = 1; ; count++) {
    signal.throwIfAborted();
    try {
      return await attempt();
    } catch (error) {
      const isBrief = [0, 502, 503, 504].includes(error.status);
      if (!isBrief || signal.aborted || count === ATTEMPTS_MAX) throw error;
    }
    await pause(RETRY_MS);
  }
}

export function noResponse() {
  throw new ApiError(0, { detail: "The node did not respond." });
}
