// A lock: a key with a TTL, which only conditional puts change. Its value is a random ID, and
// after a space the holder's name, if it has one.
//
// The holder measures the TTL on its own clock, from before it sent the put. It therefore gives up
// before the cluster lets another client in.

import type { Entry } from "./entry.js";
import { ConditionFailedError, LockError, LockLostError, UnavailableError } from "./errors.js";
import { type CallOptions, sleep } from "./failover.js";
import type { Key } from "./keys.js";

export interface LockOptions {
  /** Default: 10,000. */
  ttlMs?: number;
  /** How long to wait for the lock. Default: 30,000. */
  timeoutMs?: number;
  /** A name that others can see. It need not be unique. */
  name?: string;
  /** Ends the wait for the lock, but not the work. */
  signal?: AbortSignal;
}

export interface Lock {
  readonly held: boolean;
  /** A number above those of all earlier holders. */
  readonly fence: number;
  /** Aborts with `LockLostError` when the lock is lost. */
  readonly signal: AbortSignal;
}

/** The rest allows for skew between the nodes' clocks. */
const USABLE_TTL = 0.9;
const now = () => performance.now();
const text = (bytes: Uint8Array) => new TextDecoder().decode(bytes);

export const STRICT_READ = { r: "quorum", sloppy: false } as const;
export const holderName = ({ siblings }: Entry) => (siblings.length ? text(siblings[0].bytes).replace(/^[^ ]* /, "") : undefined);

/** Turns the errors after which a lock tries again into undefined. */
function retryable(error: unknown): undefined {
  if (!(error instanceof ConditionFailedError || error instanceof UnavailableError)) throw error;
}

export async function withLock<T>(key: Key, options: LockOptions, work: (lock: Lock) => Promise<T>): Promise<T> {
  const ttlMs = options.ttlMs ?? 10_000;
  if (ttlMs < 1000) throw new RangeError("the ttlMs of a lock must be at least 1,000");
  const lease = new Lease(key, ttlMs, options.name);
  try {
    await lease.acquire(options.timeoutMs ?? 30_000, options.signal);
    options.signal?.throwIfAborted();
    return await hold(lease, work);
  } finally {
    await lease.release();
  }
}

async function hold<T>(lease: Lease, work: (lock: Lock) => Promise<T>): Promise<T> {
  const [lost, stop] = [new AbortController(), new AbortController()];
  const renewal = (async () => {
    do await sleep(lease.ttlMs / 3, stop.signal);
    while (!stop.signal.aborted && (await lease.renew()));
  })();
  const isHeld = () => {
    const { held } = lease;
    if (!held && !stop.signal.aborted) lost.abort(new LockLostError("the lock was lost while it was in use"));
    return held;
  };
  // Apart from the renewal, which can be stuck. The getters check too, since a blocked event loop runs no timer.
  const timer = setInterval(isHeld, 50);
  const lock = {
    get held() {
      return isHeld();
    },
    get signal() {
      isHeld();
      return lost.signal;
    },
    get fence() {
      if (lease.fence === undefined) throw new LockError("the node sent no fencing number: upgrade the cluster to feature level 9");
      return lease.fence;
    },
  };
  try {
    const result = await work(lock);
    lock.signal.throwIfAborted();
    return result;
  } finally {
    clearInterval(timer);
    stop.abort();
    lease.end();
    await renewal;
  }
}

class Lease {
  fence: number | undefined;
  readonly #holder: string;
  /** Whether a put has succeeded or had an unknown outcome. */
  #mayBeStored = false;
  #etag: string | undefined;
  #validUntil = 0;
  #validUntilWall = 0;
  #hasEnded = false;

  constructor(private readonly key: Key, readonly ttlMs: number, name?: string) {
    const id = crypto.getRandomValues(new Uint8Array(16)).reduce((hex, byte) => hex + byte.toString(16).padStart(2, "0"), "");
    this.#holder = name ? `${id} ${name}` : id;
  }

  get held(): boolean {
    // The monotonic clock stops while the machine is suspended.
    this.#hasEnded ||= now() >= this.#validUntil || Date.now() >= this.#validUntilWall;
    return !this.#hasEnded;
  }

  end(): void {
    this.#hasEnded = true;
  }

  /** `signal` interrupts no put, since that could then follow the release. */
  async acquire(timeoutMs: number, signal?: AbortSignal): Promise<void> {
    const deadline = now() + timeoutMs;
    for (let isAtomic = false; ; ) {
      isAtomic ||= await this.#checkBucket(signal);
      // A put with an unknown outcome may have succeeded, so the holder may be this client.
      let entry = isAtomic ? await this.#read(this.#shortDeadline(), signal) : undefined;
      if (entry && (!entry.siblings.length || this.#isMine(entry))) {
        this.#etag = entry.siblings.length ? entry.etag : undefined;
        if (await this.#put(this.#shortDeadline())) return;
        entry = undefined;
      }
      const leftMs = deadline - now();
      const cause = entry ? `another client holds it: ${JSON.stringify(holderName(entry))}` : "too few nodes responded, or others were faster";
      if (leftMs <= 0) throw new LockError(`the lock was not acquired within ${timeoutMs} ms: ${cause}`);
      await sleep(5 + 45 * Math.random());
      if (entry) await this.key.poll(entry, Math.min(leftMs, 5000), this.#until(this.#shortDeadline(), signal)).catch(retryable);
    }
  }

  /** Throws unless conditional writes are atomic. Returns false if no node responds. */
  async #checkBucket(signal?: AbortSignal): Promise<boolean> {
    const settings = await this.key.settings(this.#until(this.#shortDeadline(), signal)).catch(retryable);
    if (settings && !settings.isAtomic) throw this.#notAtomic();
    return !!settings;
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
    for (const deadline = this.#shortDeadline(); this.#mayBeStored && now() < deadline; await sleep(50)) {
      if (this.#etag && (await this.key.write(null, { ...this.#until(deadline), ifMatch: this.#etag }).catch(() => false))) return;
      if ((await this.#refresh(deadline)) === false) return;
    }
  }

  async #put(deadline: number): Promise<boolean> {
    const [sent, sentWall, condition] = [now(), Date.now(), this.#etag ? { ifMatch: this.#etag } : { ifAbsent: true }];
    const result = await this.key.write(this.#holder, { ...this.#until(deadline), ...condition, ttlMs: this.ttlMs }).catch((error) => {
      this.#mayBeStored ||= error.mayBeStored;
      return retryable(error);
    });
    this.#mayBeStored ||= !!result;
    // Only an atomic put returns an ETag, and the setting may have changed since the check.
    if (result && !result.etag) {
      this.end();
      throw this.#notAtomic();
    }
    if (result) this.#etag = result.etag;
    if (!result || now() >= deadline) return false;
    this.fence ??= result.fence;
    [this.#validUntil, this.#validUntilWall] = [sent, sentWall].map((at) => at + USABLE_TTL * this.ttlMs);
    return true;
  }

  /** Reads the current ETag. Returns whether the key is this holder's, or undefined if unknown. */
  async #refresh(deadline: number): Promise<boolean | undefined> {
    const entry = await this.#read(deadline).catch(() => undefined);
    if (entry && this.#isMine(entry)) this.#etag = entry.etag;
    return entry && this.#isMine(entry);
  }

  #read(deadline: number, signal?: AbortSignal): Promise<Entry | undefined> {
    return this.key.get({ ...this.#until(deadline, signal), ...STRICT_READ }).catch(retryable);
  }

  #isMine({ siblings }: Entry): boolean {
    return siblings.length === 1 && text(siblings[0].bytes) === this.#holder;
  }

  /** Leaves time to get past a frozen node. */
  #shortDeadline(): number {
    return now() + Math.min(9000, this.ttlMs / 2);
  }

  /** One frozen node must not use up the time for a renewal. */
  #until(deadline: number, signal?: AbortSignal): CallOptions {
    return { timeoutMs: deadline - now(), attemptTimeoutMs: Math.min(3000, this.ttlMs / 6), signal };
  }
}
