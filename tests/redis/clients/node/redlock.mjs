// Contenders for a lock of redlock. See tests/redis/locks.py for the arguments and the output.
import { setTimeout as sleep } from "node:timers/promises";
import { Redis, ReplyError } from "ioredis";
import Redlock from "redlock";

const [ttl, holds, ports] = process.argv.slice(2).map((argument) => JSON.parse(argument));
let turn = 0;

async function contend(port) {
  // Commands fail while the node is down, instead of being sent again.
  const client = new Redis({ port, enableOfflineQueue: false, maxRetriesPerRequest: 0, retryStrategy: () => 50 });
  client.on("error", () => {});
  // The cluster is one server to redlock: its nodes are not independent.
  const redlock = new Redlock([client], { retryCount: 0 });
  let errors = 0;
  redlock.on("clientError", (error) => {
    errors++;
    if (error instanceof ReplyError && !/^(TRYAGAIN|LOADING|UNKNOWN)/.test(error.message)) {
      console.error(error);
      process.exit(1);
    }
  });
  for (;;) {
    await sleep(20);
    const sent = performance.now();
    const lock = await redlock.lock("lock:redlock", ttl).catch(() => null);
    if (!lock) continue;
    const acquired = performance.now();
    await sleep(holds[turn++ % holds.length]);
    const releasing = performance.now();
    // A release is rejected in the same way after an error as when the lock belongs to another.
    errors = 0;
    const lost = await lock.unlock().then(() => null, () => (errors ? null : performance.now()));
    console.log(JSON.stringify({ port, sent, acquired, releasing, lost }));
  }
}

ports.forEach(contend);
for await (const _ of process.stdin);
process.exit(0);
