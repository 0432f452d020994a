// node-redis against the nodes of `kvasir dev`: see tests/redis/clients.py. Arguments: their ports.
import assert from "node:assert/strict";
import { ErrorReply, createClient } from "redis";

const ports = process.argv.slice(2).map(Number);

// Left to itself, a client tries one address again for ever, and commands wait for that.
async function connect(port, RESP) {
  const client = createClient({ RESP, socket: { port, reconnectStrategy: false } });
  client.on("error", () => {});
  return client.connect();
}

async function use(client, name) {
  await client.set(`${name}:greeting`, "hello", { expiration: { type: "EX", value: 1000 } });
  assert.equal(await client.get(`${name}:greeting`), "hello");
  const life = await client.ttl(`${name}:greeting`);
  assert(life > 990 && life <= 1000, `${life} s`);

  const keys = Array.from({ length: 500 }, (_, number) => `${name}:key:${number}`);
  const stored = await Promise.all(keys.map((key) => client.set(key, `of ${key}`)));
  assert.deepEqual(stored, keys.map(() => "OK"));
  assert.deepEqual(await client.mGet(keys), keys.map((key) => `of ${key}`));
  const found = new Set();
  for await (const some of client.scanIterator({ MATCH: `${name}:key:*` })) some.forEach((key) => found.add(key));
  assert.deepEqual(found, new Set(keys));

  const together = `${name}:together`;
  const answers = await client.multi().set(together, "a").append(together, "b").expire(together, 1000).get(together).exec();
  assert.deepEqual(answers, ["OK", 2, 1, "ab"]);

  await assert.rejects(client.pfAdd("visitors", "a"), /PFADD.*not supported/);
  assert.equal(await client.ping(), "PONG");
}

const clients = new Map();
for (const RESP of [2, 3]) {
  clients.set(RESP, await connect(ports.at(-1), RESP));
  await use(clients.get(RESP), `node-redis:${RESP}`);
}
console.log("ready");
for await (const _ of process.stdin);
for (const [RESP, client] of clients) {
  const greeting = `node-redis:${RESP}:greeting`;
  await assert.rejects(client.get(greeting), (gone) => !(gone instanceof ErrorReply));
  const other = await connect(ports[0], RESP);
  assert.equal(await other.get(greeting), "hello");
  await use(other, `node-redis:${RESP}:on`);
  await other.close();
}
