// The client.

import { type Data, Entry, type Merge, type SiblingJson, type Value, fromBase64, toBase64, toBytes, toValue, toValues } from "./entry.js";
import { type KvasirError, NoOwnerError, type Problem, UnavailableError, fromProblem } from "./errors.js";
import { type ClientOptions, Failover, MAX_BACKOFF_MS, duration, json, sleep } from "./failover.js";
import { type DeleteOptions, Key, type PutOptions, type ReadOptions, type ValueOptions, type WriteOptions, type WriteResult, checkDelete, checkNames, missedOwners, path } from "./keys.js";
import { type Lock, type LockOptions, withLock } from "./lock.js";

export type { DeleteOptions, Level, PutOptions, ReadOptions, ValueOptions, WriteOptions, WriteResult } from "./keys.js";

export interface UpdateOptions extends ReadOptions, ValueOptions {
  merge?: Merge;
}

export type BatchItem = { bucket: string; key: Data } & (
  | { op: "get" }
  | { op: "put"; value: Data; context?: string; contentType?: string; ttlMs?: number; ifMatch?: string; ifAbsent?: boolean }
  | { op: "delete"; context?: string; ifMatch?: string }
);

/** The outcome of one batch item. A write's entry has no values. */
export type BatchResult = { entry: Entry; error?: undefined } | { entry?: undefined; error: KvasirError };

type ResultJson = Problem & { status: number; context?: string | null; etag?: string; acks?: unknown; owners?: string; siblings?: SiblingJson[] };
type PageJson = { keys: { key?: string; key_b64?: string }[]; next: string | null; owners: number };

const [WATCH_WAIT_MS, WATCH_REFUSALS_MAX] = [20_000, 4];
const WRITE = ["signal", "timeoutMs", "attemptTimeoutMs", "w", "sloppy", "durability"];
const [VALUE, CONDITION] = [["ttlMs", "contentType"], ["context", "ifMatch"]];

export class Client {
  readonly #failover: Failover;

  /** `urls` are those of one or more nodes, as a list or separated by commas. */
  constructor(urls: string | string[], options: ClientOptions = {}) {
    this.#failover = new Failover(urls, options);
  }

  async get(bucket: string, key: Data, options: ReadOptions = {}): Promise<Entry> {
    return new Key(this.#failover, bucket, key).get(options);
  }

  /** Replaces the values that `context` covers. Without one, the value may become a sibling. */
  async put(bucket: string, key: Data, value: Data, options: PutOptions = {}): Promise<WriteResult> {
    if (typeof value !== "string" && !(value instanceof Uint8Array)) throw new TypeError("a value must be a string or a Uint8Array");
    checkNames(options, [...WRITE, ...VALUE, ...CONDITION, "ifAbsent"]);
    return new Key(this.#failover, bucket, key).write(value, options);
  }

  async delete(bucket: string, key: Data, options: DeleteOptions = {}): Promise<WriteResult> {
    checkNames(options, [...WRITE, ...CONDITION]);
    checkDelete(options);
    return new Key(this.#failover, bucket, key).write(null, options);
  }

  /** Reads the key, merges its siblings, and writes and returns what `change` makes of the result. */
  async update(bucket: string, key: Data, change: (value: Value | undefined) => Data | Promise<Data>, options: UpdateOptions = {}): Promise<Value> {
    checkNames(options, [...WRITE, ...VALUE, "r", "merge"]);
    const { merge, r, ...write } = options;
    const entry = await this.get(bucket, key, { ...write, r });
    const value = await change(entry.merged(merge));
    const contentType = options.contentType ?? entry.siblings[0]?.contentType;
    await this.put(bucket, key, value, { ...write, contentType, context: entry.context });
    return toValue(value, contentType);
  }

  /** Runs up to 1,000 items in parallel. Each can fail by itself. */
  async batch(items: BatchItem[], options: ReadOptions & WriteOptions = {}): Promise<BatchResult[]> {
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
    const results = json<ResultJson[]>(reply).map((result, index) => batchResult(items[index], result, reply.wasRepeated));
    if (results.some(({ error }) => error instanceof UnavailableError)) this.#failover.skip();
    return results;
  }

  /** Lists keys page by page, in no useful order. */
  async *keys(bucket: string, options: ReadOptions & { prefix?: Data } = {}): AsyncGenerator<Value> {
    const { r, sloppy, prefix } = options;
    let cursor: string | undefined;
    do {
      const query = { r, sloppy, cursor, prefix: prefix?.length ? prefix : undefined };
      const page = json<PageJson>(await this.#failover.send({ method: "GET", path: `/v1/kv${path(bucket)}`, query }, options));
      if (page.owners === 0) throw new NoOwnerError();
      yield* page.keys.map((row) => toValue(row.key ?? fromBase64(row.key_b64 ?? "")));
      cursor = page.next ?? undefined;
    } while (cursor);
  }

  /** Yields the key now and after changes, until `signal` aborts. It may skip states, but reaches the last. */
  async *watch(bucket: string, key: Data, options: ReadOptions = {}): AsyncGenerator<Entry> {
    const watched = new Key(this.#failover, bucket, key);
    let last: Entry | undefined;
    for (let refusals = 0; !options.signal?.aborted; ) {
      let entry: Entry | undefined;
      try {
        entry = await (last ? watched.poll(last, WATCH_WAIT_MS, options) : watched.get(options));
        refusals = 0;
      } catch (error) {
        // The token may be rotating, and the wait began with the old one.
        refusals += Number(!(error instanceof UnavailableError));
        if (refusals > (last ? WATCH_REFUSALS_MAX : 0) && !options.signal?.aborted) throw error;
        await sleep(MAX_BACKOFF_MS, options.signal);
      }
      if (entry) yield (last = entry);
    }
  }

  /** Runs `work` while it holds and renews a lock. If the lock is lost, aborts its signal, and throws at the end. */
  async lock<T>(bucket: string, key: string, work: (lock: Lock) => Promise<T>, options: LockOptions = {}): Promise<T> {
    checkNames(options, ["ttlMs", "timeoutMs"]);
    return withLock(new Key(this.#failover, bucket, key), options, work);
  }
}

function itemJson(item: BatchItem): object {
  checkNames(item, ["op", "bucket", "key", ...{ get: [], delete: CONDITION, put: ["value", "ifAbsent", ...CONDITION, ...VALUE] }[item.op]]);
  const key = { op: item.op, bucket: item.bucket, key_b64: toBase64(item.key) };
  if (item.op === "get") return key;
  const common = { ...key, context: item.context, if_match: item.ifMatch };
  if (item.op === "delete") {
    checkDelete(item);
    return common;
  }
  const ttl = item.ttlMs === undefined ? undefined : duration(item.ttlMs);
  return { ...common, value_b64: toBase64(item.value), content_type: item.contentType, ttl, if_none_match: item.ifAbsent ? "*" : undefined };
}

function batchResult(item: BatchItem, result: ResultJson, wasRepeated: boolean): BatchResult {
  if (item.op === "delete" && missedOwners(item.context, result.acks)) return { error: new NoOwnerError(true) };
  const reachedOwner = !result.owners?.startsWith("0/");
  if (result.status === 404 && !reachedOwner) return { error: new NoOwnerError() };
  if (result.status >= 400 && result.status !== 404) return { error: fromProblem(result.status, result, wasRepeated && item.op !== "get") };
  return { entry: new Entry(toValues(result.siblings ?? []), result.context ?? undefined, result.etag, reachedOwner) };
}
