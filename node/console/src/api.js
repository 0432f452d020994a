// Requests to the node that served the page, with the user's token.

/** @import { BatchResult, Bytes, Problem } from "./schema.js" */
import { h, notice } from "./dom.js";
import { toBase64 } from "./format.js";
import { message, sentence } from "./messages.js";

const TOKEN = "kvasir.token";

/** The token lives as long as the tab. It is never a cookie, so no other site can make the browser send it. */
export const token = {
  get: () => sessionStorage.getItem(TOKEN),
  set: (/** @type {string} */ value) => sessionStorage.setItem(TOKEN, value),
  forget: () => sessionStorage.removeItem(TOKEN),
};

/** How far the cluster time is ahead of the browser's clock. */
let clockOffsetMs = 0;

/** The cluster time, by which values expire. */
export const clusterNow = () => Date.now() + clockOffsetMs;

/** An error response of the node. Any other error of a request means that there was no response. */
export class Refused extends Error {
  /** @param {Partial<Problem>} problem */
  constructor(problem) {
    super(problem.detail);
    this.problem = problem;
  }
}

/**
 * @template T
 * @param {string} path after `/v1/`
 * @param {{ body?: unknown, timeoutMs?: number, bearer?: string | null }} [options]
 * @returns {Promise<T>}
 */
export async function call(path, { body, timeoutMs = 15_000, bearer = token.get() } = {}) {
  // Relative, so that it also works behind a proxy that adds a prefix.
  const response = await fetch(`../v1/${path}`, {
    method: body ? "POST" : "GET",
    body: body ? JSON.stringify(body) : undefined,
    headers: bearer ? { authorization: `Bearer ${bearer}` } : {},
    cache: "no-store",
    signal: AbortSignal.timeout(timeoutMs),
  });
  // `Date` has whole seconds, so a browser's clock that falls within that second is left as it is.
  const behindMs = Date.parse(response.headers.get("date") ?? "") - Date.now();
  if (response.ok && !Number.isNaN(behindMs)) clockOffsetMs = Math.min(Math.max(0, behindMs), behindMs + 1000);
  const json = await response.json();
  if (!response.ok) throw new Refused(json);
  return json;
}

/**
 * Reads or writes one key, as a batch of one. A key that is not found is a result, not an error.
 * @param {Bytes} bucket
 * @param {Bytes} key
 * @param {Record<string, unknown>} item
 */
export async function onKey(bucket, key, item) {
  const body = [{ bucket_b64: toBase64(bucket), key_b64: toBase64(key), ...item }];
  const [result] = /** @type {BatchResult[]} */ (await call("data/batch", { body }));
  if (result.status >= 400 && result.code !== "not_found") throw new Refused(result);
  return result;
}

/** Whether no owner responded to a read, or no majority of them although the level `r` is a quorum. @param {BatchResult} result @param {string} [r] */
export function lacksOwners({ owners }, r) {
  const [responded, all] = (owners ?? "1/1").split("/").map(Number);
  return responded === 0 || (r === "quorum" && responded * 2 <= all);
}

/** @type {(what: string, error: unknown) => HTMLElement} */
export function failure(what, error) {
  const { detail, hint } = error instanceof Refused ? error.problem : { detail: "the node did not respond", hint: undefined };
  return notice("bad", h("strong", {}, `${what}: `), message(detail), hint && h("p.muted", {}, sentence(hint)));
}
