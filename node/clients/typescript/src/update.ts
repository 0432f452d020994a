// Updates: a read, the application's change, and a write of the result.

import { type Data, type Entry, type Merge, type Value, toValue } from "./entry.js";
import { ConditionFailedError, KvasirError } from "./errors.js";
import { MAX_BACKOFF_MS, sleep } from "./failover.js";
import type { Key, PutOptions, ReadOptions, ValueOptions } from "./keys.js";

export interface UpdateOptions extends ReadOptions, ValueOptions {
  /** Resolves siblings. No majority is needed then, and a concurrent write becomes a sibling unless its value is equal. */
  merge?: Merge;
  /** Keeps the key's expiry. `ttlMs` then applies only if it has none. */
  keepTtl?: boolean;
}

export type Change = (value: Value | undefined) => Data | Promise<Data>;

/** An update competes with other writers for this many of the client's timeouts. */
const TIMEOUTS = 3;

export async function update(key: Key, change: Change, given: UpdateOptions): Promise<Value> {
  // A condition is checked among the owners, so it must come from them.
  const options = given.merge ? given : { ...given, sloppy: false };
  const deadline = performance.now() + TIMEOUTS * key.failover.timeoutMs(options);
  for (let spread = 2; ; spread = Math.min(2 * spread, 32)) {
    const started = performance.now();
    const entry = await key.get(options);
    const value = toValue(await change(entry.merged(options.merge)), options.contentType ?? entry.siblings[0]?.contentType);
    const write = (condition: PutOptions) =>
      key.write(value.bytes, { ...options, ...condition, contentType: value.contentType }, options.keepTtl ? entry.expires : undefined);
    if (await (options.merge ? write({ context: entry.context }) : compareAndSet(key, entry, write, options))) return value;
    if (performance.now() >= deadline) throw new ConditionFailedError("the key kept changing: try again", "precondition_failed");
    // The pause grows with the time of an attempt, and so with the number of competitors.
    await sleep((0.1 + 0.9 * Math.random()) * Math.min(spread * (performance.now() - started), MAX_BACKOFF_MS), options.signal);
  }
}

/** A missing key has no ETag, but its context shows a write that was deleted again. */
const version = (entry: Entry) => entry.etag ?? entry.context;

/**
 * Writes if the key is still as in `entry`. After an unknown outcome, sends the same write again while the key is
 * unchanged: only one of them can meet the condition. Once it has changed, nothing shows by whom.
 */
async function compareAndSet(key: Key, entry: Entry, write: (condition: PutOptions) => Promise<unknown>, options: ReadOptions): Promise<boolean> {
  const deadline = performance.now() + key.failover.timeoutMs(options);
  let unknown: KvasirError | undefined;
  do {
    try {
      if (unknown && version(await key.get(options)) !== version(entry)) break;
      await write({ ifMatch: entry.etag, ifAbsent: !entry.etag });
      return true;
    } catch (error) {
      if (error instanceof ConditionFailedError && !unknown) return false;
      if (!(error instanceof KvasirError && error.mayBeStored)) throw unknown ?? error;
      unknown = error;
    }
    await sleep(MAX_BACKOFF_MS / 10, options.signal);
  } while (performance.now() < deadline);
  throw unknown;
}
