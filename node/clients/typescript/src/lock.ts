// A lock: a key with a TTL, whose value names its holder and which only conditional puts change.
//
// The holder measures the TTL on its own clock, from before it sent the put. It therefore gives up
// before the cluster lets another client in.

import { type Entry, toBase64 } from "./entry.js";
import { ConditionFailedError, LockError, LockLostError, UnavailableError } from "./errors.js";
import { type CallOptions, json, sleep } from "./failover.js";
import { type Key, path } from "./keys.js";

export interface LockOptions {
  /** Default: 10,000. */
  ttlMs?: number;
  /** How long to wait for the lock. Default: 30,000. */
  timeoutMs?: number;
}

export interface Lock {
  readonly held: boolean;
  /** Aborts with `LockLostError` when the lock is lost. */
  readonly signal: AbortSignal;
}

/** The rest allows for skew between the nodes' clocks. */
const USABLE_TTL = 0.9;
const now = () => performance.now();

/** Turns the errors after which a lock tries again into undefined. */
function retryable(error: unknown): undefined {
  if (!(error instanceof ConditionFailedError || error instanceof UnavailableError)) throw error;
}

export async function withLock<T>(key: Key, { ttlMs = 10_000, timeoutMs = 30_000 }: LockOptions, work: (lock: Lock) => Promise<T>): Promise<T> {
  if (!(ttlMs >= 1000)) throw new RangeError("the ttlMs of a lock must be at least 1,000");
  const [lease, lost, stop] = [new Lease(key, ttlMs), new AbortController(), new AbortController()];
  const lostError = () => new LockLostError("the lock was lost while it was in use");
  await lease.acquire(timeoutMs);
  const renewal = (async () => {
    do await sleep(ttlMs / 3, stop.signal);
    while (!stop.signal.aborted && (await lease.renew()));
  })();
  // Apart from the renewal, which can be stuck.
  const check = setInterval(() => lease.held || lost.abort(lostError()), 50);
  try {
    const result = await work({ get held() { return lease.held; }, signal: lost.signal });
    if (!lease.held) throw lostError();
    return result;
  } finally {
    clearInterval(check);
    stop.abort();
    lease.end();
    await renewal;
    await lease.release();
  }
}

class Lease {
  readonly #holder = crypto.getRandomValues(new Uint8Array(16)).reduce((hex, byte) => hex + byte.toString(16).padStart(2, "0"), "");
  #etag: string | undefined;
  #validUntil = 0;
  #validUntilWall = 0;
  #hasEnded = false;

  constructor(private readonly key: Key, private readonly ttlMs: number) {}

  get held(): boolean {
    // The monotonic clock stops while the machine is suspended.
    this.#hasEnded ||= now() >= this.#validUntil || Date.now() >= this.#validUntilWall;
    return !this.#hasEnded;
  }

  end(): void {
    this.#hasEnded = true;
  }

  async acquire(timeoutMs: number): Promise<void> {
    const deadline = now() + timeoutMs;
    for (let isAtomic = false; ; ) {
      isAtomic ||= await this.#checkBucket();
      // A put with an unknown outcome may have succeeded, so the holder may be this client.
      let entry = isAtomic ? await this.#read(this.#shortDeadline()) : undefined;
      if (entry && (!entry.siblings.length || this.#isMine(entry))) {
        this.#etag = entry.siblings.length ? entry.etag : undefined;
        if (await this.#put(this.#shortDeadline())) return;
        entry = undefined;
      }
      const leftMs = deadline - now();
      const cause = entry ? "another client holds it" : "too few nodes responded, or others were faster";
      if (leftMs <= 0) throw new LockError(`the lock was not acquired within ${timeoutMs} ms: ${cause}`);
      await sleep(5 + 45 * Math.random());
      if (entry) await this.key.poll(entry, Math.min(leftMs, 5000), this.#until(this.#shortDeadline())).catch(retryable);
    }
  }

  /** Throws unless conditional writes are atomic. Returns false if no node responds. */
  async #checkBucket(): Promise<boolean> {
    const { bucket, failover } = this.key;
    const reply = await failover.send({ method: "GET", path: `/v1/buckets${path(bucket)}` }, this.#until(this.#shortDeadline())).catch(retryable);
    const isOff = reply && (json<{ settings: { atomic?: string } }>(reply).settings.atomic ?? "off") === "off";
    if (isOff) throw this.#notAtomic();
    return !!reply;
  }

  #notAtomic(): LockError {
    return new LockError(`a lock needs atomic writes: kvasir bucket set ${this.key.bucket} --atomic conditional`);
  }

  async renew(): Promise<boolean> {
    while (this.held) {
      // Even a refused token may be valid again before the TTL ends.
      if (await this.#put(this.#validUntil).catch(() => false)) return true;
      if ((await this.#refresh(this.#validUntil)) === false) break;
      await sleep(50);
    }
    this.end();
    return false;
  }

  /** Deletes the key if it is still this holder's. If that fails, it expires. */
  async release(): Promise<void> {
    for (const deadline = this.#shortDeadline(); now() < deadline; await sleep(50)) {
      if (await this.key.write(null, { ...this.#until(deadline), ifMatch: this.#etag }).catch(() => false)) return;
      if ((await this.#refresh(deadline)) === false) return;
    }
  }

  async #put(deadline: number): Promise<boolean> {
    const [sent, sentWall, condition] = [now(), Date.now(), this.#etag ? { ifMatch: this.#etag } : { ifAbsent: true }];
    const result = await this.key.write(this.#holder, { ...this.#until(deadline), ...condition, ttlMs: this.ttlMs }).catch(retryable);
    // Only an atomic put returns an ETag, and the setting may have changed since the check.
    if (result && !result.etag) {
      this.end();
      throw this.#notAtomic();
    }
    if (result) this.#etag = result.etag;
    if (!result || now() >= deadline) return false;
    [this.#validUntil, this.#validUntilWall] = [sent, sentWall].map((at) => at + USABLE_TTL * this.ttlMs);
    return true;
  }

  /** Reads the current ETag. Returns whether the key is this holder's, or undefined if unknown. */
  async #refresh(deadline: number): Promise<boolean | undefined> {
    const entry = await this.#read(deadline).catch(() => undefined);
    if (entry && this.#isMine(entry)) this.#etag = entry.etag;
    return entry && this.#isMine(entry);
  }

  #read(deadline: number): Promise<Entry | undefined> {
    return this.key.get({ ...this.#until(deadline), r: "quorum", sloppy: false }).catch(retryable);
  }

  #isMine({ siblings }: Entry): boolean {
    return siblings.length === 1 && toBase64(siblings[0].bytes) === toBase64(this.#holder);
  }

  /** Leaves time to get past a frozen node. */
  #shortDeadline(): number {
    return now() + Math.min(9000, this.ttlMs / 2);
  }

  /** One frozen node must not use up the time for a renewal. */
  #until(deadline: number): CallOptions {
    return { timeoutMs: deadline - now(), attemptTimeoutMs: Math.min(3000, this.ttlMs / 6) };
  }
}
