// Sends a request to one node after another, until one serves it or the deadline passes.
//
// A request that certainly had no effect is always repeated. One with an unknown outcome is
// repeated only if that is safe. The connections to a node that failed are closed, because its
// address may be that of a load balancer, which chooses a node for each connection.

import { check, isSet, toBytes } from "./arguments.js";
import type { Data } from "./entry.js";
import { KvasirError, OWNERS_UNREACHABLE, type Problem, UnavailableError, fromProblem, isTransient } from "./errors.js";
import { FetchTransport, type Incoming, TRANSPORT, type Transport } from "./transport.js";

export interface ClientOptions {
  /** A function is called before each request, so that the token can rotate. */
  token?: string | (() => string | Promise<string>);
  /** The deadline of a request, across all nodes. Default: 10,000. */
  timeoutMs?: number;
  /** How long one node may take. Default: 3,000. */
  attemptTimeoutMs?: number;
  fetch?: typeof fetch;
}

/** Limits for one request, in place of the client's. */
export interface CallOptions extends Pick<ClientOptions, "timeoutMs" | "attemptTimeoutMs"> {
  /** An aborted write may still be stored. */
  signal?: AbortSignal;
}

export interface Call {
  method: string;
  path: string;
  query?: Record<string, Data | number | boolean | undefined>;
  headers?: Record<string, string | undefined>;
  body?: Uint8Array;
  /** Absent for a read. */
  write?: "repeatable" | "once";
  /** How long the node may wait for a change, on top of the timeouts. */
  waitMs?: number;
}

interface AttemptLimits {
  deadline: number;
  attemptTimeoutMs: number;
  signal?: AbortSignal;
}

export interface Reply extends Incoming {
  wasRepeated: boolean;
}

export const MAX_BACKOFF_MS = 1000;
const FIRST_BACKOFF_MS = 50;
const TIMER_MAX_MS = 2 ** 31 - 1;
/** The longest that nodes accept by default. */
const NODE_TIMEOUT_MAX_MS = 60_000;
/** A single address counts as this many nodes, since it may lead to another one each time. */
const BALANCED_NODES = 3;
/** The number and timeout of a read's first retries at a single address, which may reach the same node again. */
const [QUICK_RETRIES, QUICK_ATTEMPT_MS] = [4, 400];
/** Node.js has these codes if it could not connect. Browsers do not tell, so there any failure may have been sent. */
const NOT_SENT = /^(ECONNREFUSED|EHOSTUNREACH|ENETUNREACH|ENOTFOUND|EAI_AGAIN|UND_ERR_CONNECT_TIMEOUT)$/;
const UNTRUSTED = /CERT|UNABLE_TO_VERIFY/;

export const duration = (ms: number) => `${Math.max(1, Math.round(ms))}ms`;
export const lacksOwners = (reply: Reply) => reply.headers.get("x-kvasir-owners")?.startsWith("0/") ?? false;
export const unexpected = (reply: Reply) => new KvasirError(`unexpected response ${reply.status}: check that the URL is that of Kvasir`);
export const escape = (data: Data) => Array.from(toBytes(data, "a bucket, key or option"), escapeByte).join("");
const describe = (url: string) => (/:\d+(\/|$)/.test(url) ? url : `${url} (without a port; that of nodes is 8098)`);

export function json<T>(reply: Reply): T {
  if (!/^application\/(problem\+)?json/.test(reply.headers.get("content-type") ?? "")) throw unexpected(reply);
  return JSON.parse(new TextDecoder().decode(reply.body));
}

function escapeByte(byte: number): string {
  const letter = String.fromCharCode(byte);
  return /[\w.~-]/.test(letter) ? letter : `%${byte.toString(16).padStart(2, "0")}`;
}

/** Ends early, without an error, if `signal` aborts. */
export function sleep(ms: number, signal?: AbortSignal): Promise<void> {
  return new Promise((resolve) => {
    const end = () => {
      clearTimeout(timer);
      signal?.removeEventListener("abort", end);
      resolve();
    };
    const timer = setTimeout(end, signal?.aborted ? 0 : Math.min(Math.max(0, ms), TIMER_MAX_MS));
    signal?.addEventListener("abort", end);
  });
}

function problemOf(reply: Reply): Problem {
  if (reply.headers.get("content-type")?.startsWith("application/problem+json")) return json(reply);
  return { detail: `status ${reply.status} from a server that is not Kvasir, such as a proxy` };
}

async function readToken(source: NonNullable<ClientOptions["token"]>, timeoutMs: number, mayBeStored: boolean): Promise<string> {
  const done = new AbortController();
  const late = async () => {
    // In two steps, so that a function has time left after the event loop was blocked.
    await sleep(timeoutMs - 500, done.signal);
    await sleep(500, done.signal);
    throw new UnavailableError("the token function did not return in time", undefined, mayBeStored);
  };
  try {
    const given = typeof source === "function" ? source() : source;
    const token = typeof given === "string" ? given : await Promise.race([given, late()]);
    if (typeof token !== "string") throw new Error("it must be a string");
    // fetch would quote the token in its error.
    if (!/^[!-~]*$/.test(token.trim())) throw new Error("it must be one word of printable ASCII");
    return token.trim();
  } catch (error) {
    if (error instanceof UnavailableError) throw error;
    throw new KvasirError(`the token cannot be used: ${error instanceof Error ? error.message : error}`, undefined, mayBeStored);
  } finally {
    done.abort();
  }
}

export class Failover {
  readonly #urls: string[];
  readonly #options: ClientOptions;
  readonly #transport: Transport;
  /** How often the connections to each node were reset. */
  readonly #resets: number[];
  /** The node to try first. It changes only when that node fails. */
  #current: number;

  constructor(urls: string | string[], options: ClientOptions & { [TRANSPORT]?: Transport }) {
    check(options, ["token", "timeoutMs", "attemptTimeoutMs", "fetch"]);
    const names = (typeof urls === "string" ? urls.split(",") : (urls ?? [])).map((url) => url.trim().replace(/\/+$/, "")).filter(Boolean);
    this.#urls = names.map((url) => (url.includes("://") ? url : `http://${url}`));
    if (!names.length || !this.#urls.every((url) => /^https?:\/\/[^@]+$/.test(url))) {
      throw new TypeError("expected URLs such as https://node1:8098, without a user or password");
    }
    this.#options = options;
    this.#transport = options[TRANSPORT] ?? new FetchTransport(options.fetch);
    this.#resets = names.map(() => 0);
    this.#current = Math.floor(Math.random() * names.length);
  }

  get hasTokenFunction(): boolean {
    return typeof this.#options.token === "function";
  }

  timeoutMs(limits: CallOptions): number {
    return limits.timeoutMs ?? this.#options.timeoutMs ?? 10_000;
  }

  /** Makes the node after this one the first to try. */
  skip(index = this.#current, resetsConnections = true): void {
    this.#current = (index + 1) % this.#urls.length;
    if (!resetsConnections) return;
    this.#resets[index]++;
    this.#transport.reset(this.#urls[index]);
  }

  /** Returns a reply below 400 or a key's 404, and throws all others. */
  async send(call: Call, limits: CallOptions): Promise<Reply> {
    const deadline = performance.now() + this.timeoutMs(limits) + (call.waitMs ?? 0);
    const [first, count] = [this.#current, this.#urls.length];
    const choices = count > 1 ? count : BALANCED_NODES;
    let [attempts, backoff, mayBeStored, untrusted] = [0, FIRST_BACKOFF_MS, false, 0];
    let last: Problem = { detail: "no time was left" };
    let ownerless: Reply | undefined;
    let refusal: Problem | undefined;
    while (performance.now() < deadline) {
      const index = (first + attempts) % count;
      const [resets, isQuick] = [this.#resets[index], call.method === "GET" && count === 1 && attempts > 0 && attempts <= QUICK_RETRIES];
      const attemptTimeoutMs = Math.min(limits.attemptTimeoutMs ?? this.#options.attemptTimeoutMs ?? 3000, isQuick ? QUICK_ATTEMPT_MS : Infinity);
      // A retry does not wait, because it could spend that time on a frozen node.
      const waitMs = attempts && call.waitMs ? 1 : call.waitMs;
      const reply = await this.#attempt({ ...call, waitMs }, this.#urls[index], mayBeStored, { deadline, attemptTimeoutMs, signal: limits.signal });
      let isBusy = false;
      if (reply instanceof Error) {
        const cause = (reply.cause ?? reply) as { code?: unknown; syscall?: string; message: string };
        const isUntrusted = UNTRUSTED.test(String(cause.code));
        untrusted += Number(isUntrusted);
        last = { detail: `${describe(this.#urls[index])}: ${cause.message || cause.code}` };
        mayBeStored ||= !!call.write && !isUntrusted && (cause.syscall === "read" || cause.syscall === "write" || !NOT_SENT.test(String(cause.code)));
      } else {
        const problem = reply.status >= 400 ? problemOf(reply) : undefined;
        if (!problem || problem.code === "not_found") {
          if (call.write || !lacksOwners(reply)) return reply;
          ownerless = reply;
        } else if (problem.code === OWNERS_UNREACHABLE) {
          refusal = problem;
        } else if (isTransient(reply.status)) {
          last = { code: problem.code, detail: `${this.#urls[index]}: ${problem.detail}` };
          mayBeStored ||= !!call.write && (problem.may_be_stored ?? (reply.status !== 429 && [undefined, "internal", "deadline"].includes(problem.code)));
          isBusy = reply.status === 429 || problem.code === "overloaded" || problem.code === "restoring";
        } else if (problem.code !== "tls_required" || !this.#urls.some((url) => url.startsWith("https"))) {
          throw fromProblem(reply.status, problem, mayBeStored);
        }
      }
      // New connections would add to a busy node's load, and those since another reset may lead to a node that works.
      this.skip(index, !isBusy && resets === this.#resets[index]);
      if (mayBeStored && call.write === "once") break;
      if (++attempts % choices === 0) {
        // Each node was tried, since another may be on the owners' side of a partition.
        if (ownerless || refusal) break;
        if (untrusted === attempts) throw new KvasirError(`no node has a trusted certificate; check KVASIR_CA: ${last.detail}`);
      }
      if (attempts % count === 0) {
        await sleep(Math.min((backoff * (1 + Math.random())) / 2, deadline - performance.now()), limits.signal);
        backoff = isQuick ? FIRST_BACKOFF_MS : Math.min(2 * backoff, MAX_BACKOFF_MS);
      }
    }
    if (ownerless) return ownerless;
    if (refusal) throw fromProblem(503, refusal, mayBeStored);
    throw new UnavailableError(`no node served the request: ${last.detail}`, last.code, mayBeStored);
  }

  /** Returns a network error or a timeout instead of throwing it. */
  async #attempt(call: Call, url: string, wasRepeated: boolean, limits: AttemptLimits): Promise<Reply | Error> {
    const token = this.#options.token && (await readToken(this.#options.token, limits.deadline - performance.now(), wasRepeated));
    const attemptMs = Math.min(limits.deadline - performance.now(), limits.attemptTimeoutMs);
    // The node gives up first, because its error says whether the write may be stored.
    const timeout = call.path.startsWith("/v1/buckets") ? undefined : duration(Math.min(0.8 * attemptMs, NODE_TIMEOUT_MAX_MS));
    const query = Object.entries({ ...call.query, timeout, wait: call.waitMs && duration(call.waitMs) })
      .flatMap(([name, value]) => (!isSet(value) ? [] : `${name}=${escape(typeof value === "object" ? value : String(value))}`));
    const headers = new Headers(Object.entries(call.headers ?? {}).filter((pair): pair is [string, string] => isSet(pair[1])));
    if (wasRepeated && call.method !== "DELETE") headers.set("x-kvasir-repeats", "true");
    if (token) headers.set("authorization", `Bearer ${token}`);
    limits.signal?.throwIfAborted();
    const attempt = new AbortController();
    const abort = () => attempt.abort(new Error("no response in time"));
    const timer = setTimeout(abort, Math.min(Math.max(0, attemptMs) + (call.waitMs ?? 0), TIMER_MAX_MS));
    limits.signal?.addEventListener("abort", abort);
    try {
      const body = call.body as BodyInit | undefined;
      const request = { method: call.method, headers, body, signal: attempt.signal, redirect: "manual" } as const;
      return { ...(await this.#transport.send(url, `${call.path}?${query.join("&")}`, request)), wasRepeated };
    } catch (error) {
      limits.signal?.throwIfAborted();
      return error instanceof Error ? error : new Error(String(error));
    } finally {
      clearTimeout(timer);
      limits.signal?.removeEventListener("abort", abort);
    }
  }
}
