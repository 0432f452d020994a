// The client.

import { check, checkDelete, toBytes } from "./arguments.js";
import { fromBase64, toBase64 } from "./base64.js";
import { type Data, type Entry, type SiblingJson, type Value, listedEntry, toValue } from "./entry.js";
import { KvasirError, NoOwnerError, type Problem, UnavailableError, fromProblem } from "./errors.js";
import { type ClientOptions, Failover, MAX_BACKOFF_MS, duration, json, sleep } from "./failover.js";
import { type DeleteOptions, Key, WATCH_WAIT_MS, type PutOptions, type ReadOptions, type WriteOptions, type WriteResult, isUnconfirmed, missedOwners, path } from "./keys.js";
import { type Lock, type LockOptions, STRICT_READ, holderName, withLock } from "./lock.js";
import { type Change, type UpdateOptions, update } from "./update.js";

export type { DeleteOptions, Level, PutOptions, ReadOptions, ValueOptions, WriteOptions, WriteResult } from "./keys.js";
export type { UpdateOptions } from "./update.js";

export interface ListOptions extends ReadOptions {
  prefix?: Data;
}

export type BatchItem = { bucket: string; key: Data } & (
  | { op: "get" }
  | { op: "put"; value: Data; context?: string; contentType?: string; ttlMs?: number; ifMatch?: string; ifAbsent?: boolean }
  | { op: "delete"; context?: string; ifMatch?: string }
);

/** The outcome of one batch item. A write's entry has no values. */
export type BatchResult = { entry: Entry; error?: undefined } | { entry?: undefined; error: KvasirError };

type ResultJson = Problem & { status: number; context?: string | null; etag?: string; acks?: unknown; replicas?: string; owners?: string; siblings?: SiblingJson[] };
type PageJson = { keys: { key?: string; key_b64?: string; values?: SiblingJson[] }[]; next: string | null; owners: number; standins: number };

/** A running watch retries a refusal once a second, this many times. */
const WATCH_REFUSALS_MAX = 4;
/** The same while its credentials may be rotating. A mounted Secret can take minutes to follow. */
const ROTATION_REFUSALS_MAX = 300;
const WRITE = ["signal", "timeoutMs", "attemptTimeoutMs", "w", "sloppy", "durability"];
/** Includes the levels of writes, so that one object can serve all requests. */
const READ = [...WRITE, "r"];
const [VALUE, CONDITION] = [["ttlMs", "contentType"], ["context", "ifMatch"]];

export class Client {
  readonly #failover: Failover;

  /** `urls` are those of one or more nodes, as a list or separated by commas. */
  constructor(urls: string | string[], options: ClientOptions = {}) {
    this.#failover = new Failover(urls, options);
  }

  async get(bucket: string, key: Data, options: ReadOptions = {}): Promise<Entry> {
    check(options, READ);
    return new Key(this.#failover, bucket, key).get(options);
  }

  /** Replaces the values that `context` covers. Without one, the value may become a sibling. */
  async put(bucket: string, key: Data, value: Data, options: PutOptions = {}): Promise<WriteResult> {
    check(options, [...WRITE, ...VALUE, ...CONDITION, "ifAbsent"]);
    return new Key(this.#failover, bucket, key).write(toBytes(value), options);
  }

  async delete(bucket: string, key: Data, options: DeleteOptions = {}): Promise<WriteResult> {
    check(options, [...WRITE, ...CONDITION]);
    checkDelete(options);
    return new Key(this.#failover, bucket, key).write(null, options);
  }

  /** Writes and returns what `change` makes of the key's value. It starts over after a concurrent write, unless `merge` can resolve that. */
  async update(bucket: string, key: Data, change: Change, options: UpdateOptions = {}): Promise<Value> {
    check(options, [...READ, ...VALUE, "merge", "keepTtl"]);
    return update(new Key(this.#failover, bucket, key), change, options);
  }

  /** Runs up to 1,000 items in parallel. Each can fail by itself. */
  async batch(items: BatchItem[], options: ReadOptions & WriteOptions = {}): Promise<BatchResult[]> {
    check(options, READ);
    if (!Array.isArray(items)) throw new TypeError("the items of a batch must be an array");
    const { r, w, sloppy, durability } = options;
    if (!items.length) return [];
    const isRepeatable = items.every((item) => item.op === "get" || (item.op === "put" && !item.ifMatch && !item.ifAbsent));
    const reply = await this.#failover.send({
      method: "POST",
      path: "/v1/batch",
      query: { r, w, sloppy, durability },
      headers: { "content-type": "application/json" },
      body: toBytes(JSON.stringify(items.map(itemJson))),
      write: items.every((item) => item.op === "get") ? undefined : isRepeatable ? "repeatable" : "once",
    }, options);
    const results = json<ResultJson[]>(reply).map((result, index) => batchResult(items[index], result, reply.wasRepeated, options));
    if (results.some(({ error }) => error instanceof UnavailableError)) this.#failover.skip();
    return results;
  }

  /** Lists keys page by page, in no useful order. */
  async *keys(bucket: string, options: ListOptions = {}): AsyncGenerator<Value> {
    for await (const [key] of this.#list(bucket, options)) yield key;
  }

  /** Like `keys`, with the values. The entries have no context or ETag to write with. */
  entries(bucket: string, options: ListOptions = {}): AsyncGenerator<[key: Value, entry: Entry]> {
    return this.#list(bucket, options, true);
  }

  async *#list(bucket: string, options: ListOptions, values?: true): AsyncGenerator<[Value, Entry]> {
    check(options, ["prefix", ...READ]);
    // The node would list all buckets.
    if (!toBytes(bucket, "a bucket").length) throw new TypeError("the bucket name is empty");
    const [{ r, sloppy }, prefix] = [options, toBytes(options.prefix ?? "", "a prefix")];
    let cursor: string | undefined;
    do {
      const query = { r, sloppy, cursor, values, prefix: prefix.length ? prefix : undefined };
      const page = json<PageJson>(await this.#failover.send({ method: "GET", path: `/v1/kv${path(bucket)}`, query }, options));
      // Nodes before 0.10 count fallback replicas without being asked to.
      if (page.owners === 0 || (page.standins > 0 && !sloppy)) throw new NoOwnerError();
      for (const row of page.keys) yield [toValue(row.key ?? fromBase64(row.key_b64 ?? "")), listedEntry(row.values ?? [])];
      cursor = page.next ?? undefined;
    } while (cursor);
  }

  /** Yields the key now and after changes, until `signal` aborts. It may skip states, but reaches the last. */
  async *watch(bucket: string, key: Data, options: ReadOptions = {}): AsyncGenerator<Entry> {
    check(options, READ);
    const watched = new Key(this.#failover, bucket, key);
    let last: Entry | undefined;
    for (let [refusals, waitMs] = [0, WATCH_WAIT_MS]; !options.signal?.aborted; ) {
      let entry: Entry | undefined;
      try {
        const polled = await (last ? watched.poll(last, waitMs, options) : watched.get(options));
        if (typeof polled === "number") waitMs = polled;
        else entry = polled;
        refusals = 0;
      } catch (error) {
        const isRefusal = !(error instanceof UnavailableError) && !options.signal?.aborted;
        if (isRefusal && (!last || ++refusals > this.#refusalsMax(error))) throw error;
        await sleep(MAX_BACKOFF_MS, options.signal);
      }
      if (entry) yield (last = entry);
    }
  }

  #refusalsMax(error: unknown): number {
    // An unreadable token and an untrusted certificate have no code.
    const codes = [undefined, ...(this.#failover.hasTokenFunction ? ["token_required", "token_refused"] : [])];
    return error instanceof KvasirError && codes.includes(error.code) ? ROTATION_REFUSALS_MAX : WATCH_REFUSALS_MAX;
  }

  /** Runs `work` while it holds and renews a lock. If the lock is lost, aborts its signal, and throws at the end. */
  async lock<T>(bucket: string, key: string, work: (lock: Lock) => Promise<T>, options: LockOptions = {}): Promise<T> {
    check(options, ["ttlMs", "timeoutMs", "name", "signal"]);
    return withLock(new Key(this.#failover, bucket, key), options, work);
  }

  /** Returns the name of the lock's holder, or its random ID if it has none. */
  async lockHolder(bucket: string, key: string): Promise<string | undefined> {
    return holderName(await this.get(bucket, key, STRICT_READ));
  }
}

function itemJson(item: BatchItem): object {
  if (!["get", "put", "delete"].includes(item.op)) throw new TypeError("the op of a batch item must be get, put or delete");
  check(item, ["op", "bucket", "key", ...{ get: [], delete: CONDITION, put: ["value", "ifAbsent", ...CONDITION, ...VALUE] }[item.op]]);
  const key = { op: item.op, bucket: item.bucket, key_b64: toBase64(toBytes(item.key, "a key")) };
  if (item.op === "get") return key;
  const common = { ...key, context: item.context, if_match: item.ifMatch };
  if (item.op === "delete") {
    checkDelete(item);
    return common;
  }
  const ttl = item.ttlMs ? duration(item.ttlMs) : undefined;
  return { ...common, value_b64: toBase64(toBytes(item.value)), content_type: item.contentType, ttl, if_none_match: item.ifAbsent ? "*" : undefined };
}

function batchResult(item: BatchItem, result: ResultJson, wasRepeated: boolean, options: ReadOptions): BatchResult {
  if (item.op === "delete" && missedOwners(item.context, result.acks)) return { error: new NoOwnerError(true) };
  const reachedOwner = !result.owners?.startsWith("0/");
  if (result.status === 404 && isUnconfirmed(result.replicas, result.owners, options)) return { error: new NoOwnerError() };
  if (result.status >= 400 && result.status !== 404) return { error: fromProblem(result.status, result, wasRepeated && item.op !== "get") };
  return { entry: listedEntry(result.siblings ?? [], result.context ?? undefined, result.etag, reachedOwner) };
}
