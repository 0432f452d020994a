// The operations on one key, as requests of the HTTP API.

import { type Data, Entry, toBytes, toValue, toValues } from "./entry.js";
import { KvasirError, NoOwnerError } from "./errors.js";
import { type CallOptions, type Failover, type Reply, duration, escape, json, lacksOwners, unexpected } from "./failover.js";

export type Level = "one" | "quorum" | "all" | "local_one" | "local_quorum" | "each_quorum" | number;

export interface ReadOptions extends CallOptions {
  r?: Level;
  sloppy?: boolean;
}

export interface WriteOptions extends CallOptions {
  w?: Level;
  sloppy?: boolean;
  durability?: "memory" | "periodic" | "group" | "each";
}

export interface ValueOptions extends WriteOptions {
  ttlMs?: number;
  contentType?: string;
}

export interface DeleteOptions extends WriteOptions {
  context?: string;
  ifMatch?: string;
}

export interface PutOptions extends DeleteOptions, ValueOptions {
  ifAbsent?: boolean;
}

export interface WriteResult {
  context?: string;
  /** Only conditional puts return one. */
  etag?: string;
}

/** Rejects a misspelt option, which could turn a conditional write into a blind one. */
export function checkNames(options: object, known: string[]): void {
  const unknown = Object.keys(options).find((name) => !known.includes(name));
  if (unknown) throw new TypeError(`unknown option ${unknown}: expected one of ${known.join(", ")}`);
  if ("ifMatch" in options && !options.ifMatch) throw new TypeError("ifMatch is empty: use ifAbsent to write a key that is missing");
}

export function checkDelete(options: { context?: string }): void {
  if ("context" in options && !options.context) throw new TypeError("context is empty, so the read found nothing to delete: omit it to delete any value");
}

/** Without a context, a delete removes only what it finds, so values on other nodes may survive it. */
export const missedOwners = (context: string | undefined, acks: unknown) => !context && String(acks).startsWith("owners=;");

export function path(...segments: Data[]): string {
  const escaped = segments.map(escape);
  if (escaped.some((segment) => /^\.\.?$/.test(segment))) throw new TypeError("fetch cannot address a key named . or ..: use batch()");
  return `/${escaped.join("/")}`;
}

const header = (reply: Reply, name: string) => reply.headers.get(name) ?? undefined;

function entryOf(reply: Reply): Entry {
  if (![200, 300, 404].includes(reply.status)) throw unexpected(reply);
  if (reply.status === 404 && lacksOwners(reply)) throw new NoOwnerError();
  const siblings = reply.status === 300 ? toValues(json(reply)) : reply.status === 200 ? [toValue(reply.body, header(reply, "content-type"))] : [];
  return new Entry(siblings, header(reply, "x-kvasir-context"), header(reply, "etag"), !lacksOwners(reply));
}

/** One key of a cluster. */
export class Key {
  readonly #path: string;

  constructor(readonly failover: Failover, readonly bucket: string, key: Data) {
    this.#path = `/v1/kv${path(bucket, key)}`;
  }

  async get(options: ReadOptions): Promise<Entry> {
    return entryOf(await this.failover.send({ method: "GET", path: this.#path, query: { r: options.r, sloppy: options.sloppy } }, options));
  }

  /** Puts `value`, or deletes the key if it is null. */
  async write(value: Data | null, options: PutOptions): Promise<WriteResult> {
    const { w, sloppy, durability, ttlMs, context, contentType, ifMatch, ifAbsent } = options;
    // A repeated condition would fail on its own first attempt, and a repeated delete could remove
    // what others have written since.
    const isRepeatable = value !== null && !ifMatch && !ifAbsent;
    const reply = await this.failover.send({
      method: value === null ? "DELETE" : "PUT",
      path: this.#path,
      query: { w, sloppy, durability, ttl: ttlMs === undefined ? undefined : duration(ttlMs) },
      headers: { "x-kvasir-context": context, "content-type": contentType, "if-match": ifMatch, "if-none-match": ifAbsent ? "*" : undefined },
      body: value === null ? undefined : toBytes(value),
      write: isRepeatable ? "repeatable" : "once",
    }, options);
    if (reply.status !== 204) throw unexpected(reply);
    if (value === null && missedOwners(context, header(reply, "x-kvasir-acks"))) throw new NoOwnerError(true);
    return { context: header(reply, "x-kvasir-context"), etag: header(reply, "etag") };
  }

  /** Returns the key once it differs from `last`, or undefined after `waitMs`. */
  async poll(last: Entry, waitMs: number, options: ReadOptions): Promise<Entry | undefined> {
    const [query, headers] = [{ r: options.r, sloppy: options.sloppy }, { "x-kvasir-context": last.context, "if-none-match": last.etag }];
    try {
      const reply = await this.failover.send({ method: "GET", path: this.#path, query, headers, waitMs }, options);
      if (reply.status !== 304) return entryOf(reply);
      // Another node may be on the side of a partition where the key is written.
      const [reached, owners] = (header(reply, "x-kvasir-owners") ?? "1/1").split("/").map(Number);
      if (2 * reached <= owners) this.failover.skip();
      return undefined;
    } catch (error) {
      const wasRestored = error instanceof KvasirError && error.code === "bad_context";
      if (wasRestored) return this.get(options);
      throw error;
    }
  }
}
