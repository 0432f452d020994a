// The operations on one key, as requests of the HTTP API.

import { toBytes } from "./arguments.js";
import { type Data, Entry, listedEntry, toValue } from "./entry.js";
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
  /** Of an atomic put: a number above those of the key's earlier ones. */
  fence?: number;
}

/** Without a context, a delete removes only what it finds, so values on other nodes may survive it. */
export const missedOwners = (context: string | undefined, acks: unknown) => !context && String(acks).startsWith("owners=;");

export function path(...segments: Data[]): string {
  const escaped = segments.map(escape);
  if (escaped.some((segment) => /^\.\.?$/.test(segment))) throw new TypeError("fetch cannot address a key named . or ..: use batch()");
  return `/${escaped.join("/")}`;
}

export const WATCH_WAIT_MS = 20_000;
/** The wait after leaving a node that lacks most owners, since the next may lack them too. */
const MINORITY_WAIT_MS = 1000;

const header = (reply: Reply, name: string) => reply.headers.get(name) ?? undefined;

/**
 * Whether a 404 with these counts, such as `2/3`, fails to show that the key is missing. Nodes send one if the request
 * was sloppy, and before 0.10 in any case. Replicas that agreed but are no owners are fallback replicas.
 */
export function isUnconfirmed(agreed: string | undefined, owners: string | undefined, { sloppy }: ReadOptions): boolean {
  const [agreedCount, ownerCount] = [agreed, owners].map((text) => parseInt(text ?? ""));
  return ownerCount === 0 || (agreedCount > ownerCount && !sloppy);
}

export function entryOf(reply: Reply, options: ReadOptions): Entry {
  if (![200, 300, 404].includes(reply.status)) throw unexpected(reply);
  if (reply.status === 404 && isUnconfirmed(header(reply, "x-kvasir-replicas"), header(reply, "x-kvasir-owners"), options)) throw new NoOwnerError();
  const read = [header(reply, "x-kvasir-context"), header(reply, "etag"), !lacksOwners(reply)] as const;
  if (reply.status !== 200) return listedEntry(reply.status === 300 ? json(reply) : [], ...read);
  const at = header(reply, "x-kvasir-expires-ms");
  if (!at && header(reply, "x-kvasir-ttl")) throw new KvasirError("the node sent a TTL without its end: upgrade it to 0.9");
  return new Entry([toValue(reply.body, header(reply, "content-type"))], ...read, at ? new Date(Number(at)) : undefined);
}

/** One key of a cluster. */
export class Key {
  readonly #path: string;

  constructor(readonly failover: Failover, readonly bucket: string, key: Data) {
    this.#path = `/v1/kv${path(bucket, key)}`;
  }

  read(options: ReadOptions): Promise<Reply> {
    return this.failover.send({ method: "GET", path: this.#path, query: { r: options.r, sloppy: options.sloppy } }, options);
  }

  async get(options: ReadOptions): Promise<Entry> {
    return entryOf(await this.read(options), options);
  }

  /** Takes the bucket's settings from the reply to a read. Asks for them without one, or if it is from a node before 0.10. */
  async settings(limits: CallOptions, read?: Reply): Promise<{ keepsSiblings: boolean; isAtomic: boolean }> {
    const ask = () => this.failover.send({ method: "GET", path: `/v1/buckets${path(this.bucket)}` }, limits);
    const { mode, atomic } = read?.headers.has("x-kvasir-mode")
      ? { mode: header(read, "x-kvasir-mode"), atomic: header(read, "x-kvasir-atomic") }
      : json<{ settings: { mode?: string; atomic?: string } }>(await ask()).settings;
    return { keepsSiblings: mode === "siblings", isAtomic: (atomic ?? "off") !== "off" };
  }

  /** Puts `value`, or deletes the key if it is null. `expires` takes the place of a TTL. */
  async write(value: Data | null, options: PutOptions, expires?: Date): Promise<WriteResult> {
    const { w, sloppy, durability, ttlMs, context, contentType, ifMatch, ifAbsent } = options;
    // A repeated condition would fail on its own first attempt, and a repeated delete could remove
    // what others have written since.
    const isRepeatable = value !== null && !ifMatch && !ifAbsent;
    const reply = await this.failover.send({
      method: value === null ? "DELETE" : "PUT",
      path: this.#path,
      query: { w, sloppy, durability, ttl: ttlMs && !expires ? duration(ttlMs) : undefined, expires_ms: expires?.getTime() },
      headers: { "x-kvasir-context": context, "content-type": contentType, "if-match": ifMatch, "if-none-match": ifAbsent ? "*" : undefined },
      body: value === null ? undefined : toBytes(value),
      write: isRepeatable ? "repeatable" : "once",
    }, options);
    if (reply.status !== 204) throw unexpected(reply);
    if (value === null && missedOwners(context, header(reply, "x-kvasir-acks"))) throw new NoOwnerError(true);
    const fence = header(reply, "x-kvasir-fence");
    return { context: header(reply, "x-kvasir-context"), etag: header(reply, "etag"), fence: fence ? Number(fence) : undefined };
  }

  /** Returns the key once it differs from `last`. After `waitMs` or a failover, returns how long to wait next. */
  async poll(last: Entry, waitMs: number, options: ReadOptions): Promise<Entry | number> {
    const [query, headers] = [{ r: options.r, sloppy: options.sloppy }, { "x-kvasir-context": last.context, "if-none-match": last.etag }];
    try {
      const reply = await this.failover.send({ method: "GET", path: this.#path, query, headers, waitMs }, options);
      if (reply.status !== 304) return entryOf(reply, options);
      // Another node may be on the side of a partition where the key is written.
      const [reached, owners] = (header(reply, "x-kvasir-owners") ?? "1/1").split("/").map(Number);
      if (2 * reached > owners) return WATCH_WAIT_MS;
      this.failover.skip();
      return MINORITY_WAIT_MS;
    } catch (error) {
      const wasRestored = error instanceof KvasirError && error.code === "bad_context";
      if (wasRestored) return this.get(options);
      throw error;
    }
  }
}
