// Updates: a read, the application's change, and a write of the result.

import { type Data, type Entry, type Merge, type Value, listedEntry, toValue } from "./entry.js";
import { ConditionFailedError, KvasirError, NoOwnerError } from "./errors.js";
import { MAX_BACKOFF_MS, type Reply, sleep } from "./failover.js";
import { type Key, type PutOptions, type ReadOptions, type ValueOptions, entryOf } from "./keys.js";

export interface UpdateOptions extends ReadOptions, ValueOptions {
  /** Resolves siblings. If the bucket keeps them, no majority is needed, and a concurrent write becomes one unless its value is equal. */
  merge?: Merge;
  /** Keeps the key's expiry. `ttlMs` then applies only if it has none. */
  keepTtl?: boolean;
}

export type Change = (value: Value | undefined) => Data | Promise<Data>;

/** An update competes with other writers for this many of the client's timeouts. */
const TIMEOUTS = 3;

export async function update(key: Key, change: Change, given: UpdateOptions): Promise<Value> {
  const siblings = given.merge && (await readSiblings(key, given));
  // A condition is checked among the owners, so it must come from them.
  const options = siblings ? given : { ...given, sloppy: false };
  const deadline = performance.now() + TIMEOUTS * key.failover.timeoutMs(options);
  for (let spread = 2; ; spread = Math.min(2 * spread, 32)) {
    const started = performance.now();
    const entry = siblings || (await readForCondition(key, options));
    const value = toValue(await change(entry.merged(options.merge)), options.contentType ?? entry.siblings[0]?.contentType);
    const write = (condition: PutOptions) =>
      key.write(value.bytes, { ...options, ...condition, contentType: value.contentType }, options.keepTtl ? entry.expires : undefined);
    if (await (siblings ? write({ context: entry.context }) : compareAndSet(key, entry, write, options))) return value;
    if (performance.now() >= deadline) throw new ConditionFailedError("the key kept changing: try again", "precondition_failed");
    // The pause grows with the time of an attempt, and so with the number of competitors.
    await sleep((0.1 + 0.9 * Math.random()) * Math.min(spread * (performance.now() - started), MAX_BACKOFF_MS), options.signal);
  }
}

/** Returns what can be found of the key, or undefined if the bucket would keep only one of two concurrent writes. */
async function readSiblings(key: Key, options: ReadOptions): Promise<Entry | undefined> {
  let reply: Reply | undefined;
  // Whatever the owners hold becomes a sibling of the write, so it can do without them.
  let entry = listedEntry([]);
  try {
    reply = await key.read(options);
    entry = entryOf(reply, { sloppy: true });
  } catch (error) {
    if (!(error instanceof NoOwnerError)) throw error;
  }
  return (await key.settings(options, reply)).keepsSiblings ? entry : undefined;
}

/** Reads the key. Throws if a condition would not keep concurrent updates apart. */
async function readForCondition(key: Key, options: ReadOptions): Promise<Entry> {
  const reply = await key.read(options);
  const entry = entryOf(reply, options);
  if ((await key.settings(options, reply)).isAtomic) return entry;
  throw new KvasirError(`this update needs atomic writes: kvasir bucket set ${key.bucket} --atomic conditional`);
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
