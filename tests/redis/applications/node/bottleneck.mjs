// Limiters of Bottleneck with one ID, one per node, share their limits. Arguments: the ports.
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import Bottleneck from "bottleneck";

async function limiters(id, limits) {
  const all = [];
  for (const port of process.argv.slice(2)) {
    const limiter = new Bottleneck({ id, datastore: "ioredis", clientOptions: { host: "127.0.0.1", port: Number(port) }, ...limits });
    limiter.on("error", (error) => {
      console.error(error);
      process.exit(1);
    });
    await limiter.ready();
    all.push(limiter);
  }
  return all;
}

async function eventually(isDone, otherwise) {
  for (const deadline = Date.now() + 30_000; !isDone(); await sleep(20)) assert.ok(Date.now() < deadline, otherwise());
}

const schedule = (nodes, count, job) => Array.from({ length: count }, (_, turn) => nodes[turn % nodes.length].schedule(job));

// A waiting job starts when a script on another node publishes that there is room.
let [running, done] = [0, 0];
const { promise: opened, resolve: open } = Promise.withResolvers();
schedule(await limiters("concurrency", { maxConcurrent: 4 }), 60, async () => {
  assert.ok(++running <= 4, "five jobs run under a limit of four");
  await opened;
  await sleep(10);
  running--;
  done++;
});
await eventually(() => running === 4, () => `${running} jobs run under a limit of four`);
await sleep(300);
open();
await eventually(() => done === 60, () => `${done} of 60 jobs ran`);

let admitted = 0;
const nodes = await limiters("reservoir", { reservoir: 50 });
schedule(nodes, 90, async () => admitted++);
for (const [added, limit] of [[0, 50], [25, 75]]) {
  await nodes[1].incrementReservoir(added);
  await eventually(() => admitted >= limit, () => `a reservoir of ${limit} admitted ${admitted}`);
  await sleep(500);
  assert.deepEqual([admitted, await nodes[2].currentReservoir()], [limit, 0]);
}
process.exit(0);
