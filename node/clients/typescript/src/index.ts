// Client for Kvasir, a leaderless key-value store. Durations are in milliseconds.

export * from "./client.js";
export { ConditionFailedError, ConflictError, KvasirError, LockError, LockLostError, NoOwnerError, UnavailableError } from "./errors.js";
export type { ClientOptions } from "./failover.js";
export type { Lock, LockOptions } from "./lock.js";
export { Entry, type Data, type Merge, type Value } from "./entry.js";
