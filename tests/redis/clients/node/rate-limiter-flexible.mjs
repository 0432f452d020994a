// rate-limiter-flexible, with one limiter per node, admits exactly its limit. Arguments: the ports of the nodes.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { Redis } from "ioredis";
import { RateLimiterRedis, RateLimiterRes } from "rate-limiter-flexible";

const [limit, requests, user] = [100, 300, randomUUID()];
const clients = process.argv.slice(2).map((port) => new Redis({ port: Number(port), db: 2, retryStrategy: () => null }));
let [admitted, sent] = [0, 0];

// Ten requests at a time on each connection, so that the nodes compete until the end and not only for one batch.
async function consume(limiter) {
  while (sent++ < requests) {
    try {
      await limiter.consume(user);
      admitted++;
    } catch (refusal) {
      if (!(refusal instanceof RateLimiterRes)) throw refusal;
    }
  }
}

const limiters = clients.map((storeClient) => new RateLimiterRedis({ storeClient, points: limit, duration: 600 }));
await Promise.all(limiters.flatMap((limiter) => Array.from({ length: 10 }, () => consume(limiter))));
assert.equal(admitted, limit);
for (const limiter of limiters) assert.equal((await limiter.get(user)).consumedPoints, requests);
console.log(`rate-limiter-flexible admitted ${limit} of ${requests} concurrent requests`);
await Promise.all(clients.map((client) => client.quit()));
