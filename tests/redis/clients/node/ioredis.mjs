// ioredis against the nodes of `kvasir dev`: see tests/redis/clients.py. Arguments: their ports.
import assert from "node:assert/strict";
import { Redis, ReplyError } from "ioredis";

const ports = process.argv.slice(2).map(Number);

// Left to itself, a client tries one address again for minutes, and commands wait for that.
function connect(port, protocol) {
  const client = new Redis({ port, protocol, retryStrategy: () => null });
  client.on("error", () => {});
  return client;
}

async function use(client, name) {
  await client.set(`${name}:greeting`, "hello", "EX", 1000);
  assert.equal(await client.get(`${name}:greeting`), "hello");
  const life = await client.ttl(`${name}:greeting`);
  assert(life > 990 && life <= 1000, `${life} s`);

  const keys = Array.from({ length: 500 }, (_, number) => `${name}:key:${number}`);
  const pipeline = client.pipeline();
  for (const key of keys) pipeline.set(key, `of ${key}`);
  assert.deepEqual(await pipeline.exec(), keys.map(() => [null, "OK"]));
  assert.deepEqual(await client.mget(keys), keys.map((key) => `of ${key}`));
  const found = new Set();
  for await (const some of client.scanStream({ match: `${name}:key:*` })) some.forEach((key) => found.add(key));
  assert.deepEqual(found, new Set(keys));

  const together = `${name}:together`;
  const answers = await client.multi().set(together, "a").append(together, "b").expire(together, 1000).get(together).exec();
  assert.deepEqual(answers, ["OK", 2, 1, "ab"].map((answer) => [null, answer]));

  await assert.rejects(client.pfadd("visitors", "a"), /PFADD.*not supported/);
  assert.equal(await client.ping(), "PONG");
}

const clients = new Map();
for (const protocol of [2, 3]) {
  clients.set(protocol, connect(ports.at(-1), protocol));
  await use(clients.get(protocol), `ioredis:${protocol}`);
}
console.log("ready");
for await (const _ of process.stdin);
for (const [protocol, client] of clients) {
  const greeting = `ioredis:${protocol}:greeting`;
  await assert.rejects(client.get(greeting), (gone) => !(gone instanceof ReplyError));
  const other = connect(ports[0], protocol);
  assert.equal(await other.get(greeting), "hello");
  await use(other, `ioredis:${protocol}:on`);
  await other.quit();
}
