// express-rate-limit with rate-limit-redis, in one application per node, admits exactly its limit. Arguments: the ports of
// the nodes.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import express from "express";
import { rateLimit } from "express-rate-limit";
import { RedisStore } from "rate-limit-redis";
import { createClient } from "redis";

const [limit, requests, user] = [100, 300, randomUUID()];

async function serve(port) {
  const client = await createClient({ database: 2, socket: { port, reconnectStrategy: false } }).connect();
  const store = new RedisStore({ sendCommand: (...words) => client.sendCommand(words) });
  const server = express()
    .use(rateLimit({ limit, windowMs: 600_000, store, keyGenerator: () => user }))
    .get("/", (_, response) => response.send("hello"))
    .listen(0, "127.0.0.1");
  await once(server, "listening");
  return `http://127.0.0.1:${server.address().port}/`;
}

const urls = await Promise.all(process.argv.slice(2).map(Number).map(serve));
const responses = await Promise.all(Array.from({ length: requests }, (_, turn) => fetch(urls[turn % urls.length])));
const statuses = {};
for (const { status } of responses) statuses[status] = (statuses[status] ?? 0) + 1;
assert.deepEqual(statuses, { 200: limit, 429: requests - limit });
console.log(`rate-limit-redis admitted ${limit} of ${requests} concurrent requests`);
process.exit(0);
