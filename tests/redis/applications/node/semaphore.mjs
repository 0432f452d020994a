// A semaphore of redis-semaphore has as many holders as its limit, and no more. Arguments: the ports.
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { Redis } from "ioredis";
import { Semaphore } from "redis-semaphore";

const clients = process.argv.slice(2).map((port) => new Redis(Number(port), "127.0.0.1"));
const semaphore = (turn, name, limit, options) => new Semaphore(clients[turn % clients.length], name, limit, options);
const many = (length, action) => Promise.all(Array.from({ length }, (_, turn) => action(turn)));
const once = { acquireAttemptsLimit: 1 };

const taken = await many(30, (turn) => semaphore(turn, "burst", 5, once).tryAcquire());
assert.equal(taken.filter(Boolean).length, 5);

let holders = 0;
await many(9, async (turn) => {
  for (let round = 0; round < 10; round++) {
    const place = semaphore(turn, "turns", 3, { acquireTimeout: 60_000 });
    await place.acquire();
    assert.ok(++holders <= 3, "a semaphore of three has four holders");
    await sleep(30);
    holders--;
    await place.release();
  }
});
assert.deepEqual(await many(3, (turn) => semaphore(turn, "turns", 3, once).tryAcquire()), [true, true, true], "a release was lost");

// Of two holders, only the one that refreshes its place keeps it.
const brief = { ...once, lockTimeout: 2000 };
await semaphore(0, "brief", 2, { ...brief, refreshInterval: 300 }).acquire();
await semaphore(1, "brief", 2, { ...brief, refreshInterval: 0 }).acquire();
await sleep(2500);
assert.equal((await many(3, (turn) => semaphore(turn, "brief", 2, brief).tryAcquire())).filter(Boolean).length, 1);
process.exit(0);
