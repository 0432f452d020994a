// Caches and session stores, with one client per node. Arguments: a scenario, the ports.
import assert from "node:assert/strict";
import { once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

const urls = process.argv.slice(3).map((port) => `redis://127.0.0.1:${port}`);
const keys = Array.from({ length: 3000 }, (_, number) => `key:${number}`);

async function keyv() {
  const [{ default: Keyv }, { default: KeyvRedis }] = [await import("keyv"), await import("@keyv/redis")];
  const [first, second] = urls.map((url) => new Keyv(new KeyvRedis(url)));
  for (const page of ["old", "n".repeat(2_000_000)]) {
    await first.set("page", page);
    assert.ok((await second.get("page")) === page, `a page of ${page.length} bytes is stale`);
  }
  await first.set("brief", 1, 100);
  await sleep(150);
  assert.equal(await second.get("brief"), undefined);
  await Promise.all(keys.map((key) => first.set(key, key)));
  assert.deepEqual(await second.getMany(keys), keys);
  await second.clear();
  assert.equal((await first.getMany(keys)).filter(Boolean).length, 0, "entries survived clear()");
}

async function sessions({ createClient }, RedisStore) {
  const [{ default: express }, { default: session }] = [await import("express"), await import("express-session")];
  const clients = await Promise.all(urls.map((url) => createClient({ url }).connect()));
  const stores = clients.map((client) => new RedisStore({ client }));
  const servers = stores.map((store) =>
    express()
      .use(session({ store, secret: "test", resave: false, saveUninitialized: false }))
      .get("/visit", (request, response) => response.json((request.session.visits = (request.session.visits ?? 0) + 1)))
      .get("/logout", (request, response) => request.session.destroy(() => response.json(0)))
      .listen(0, "127.0.0.1"),
  );
  await Promise.all(servers.map((server) => once(server, "listening")));
  let cookie = "";
  async function get(node, path) {
    const response = await fetch(`http://127.0.0.1:${servers[node].address().port}/${path}`, { headers: { cookie } });
    cookie ||= response.headers.get("set-cookie").split(";")[0];
    return response.json();
  }
  for (const node of [0, 1, 2]) assert.equal(await get(node, "visit"), node + 1);
  await get(0, "logout");
  assert.equal(await get(1, "visit"), 1, "the session survived logout");

  // Both of these scan.
  const call = (node, method, ...rest) => promisify(stores[node][method]).call(stores[node], ...rest);
  await Promise.all(keys.map((key) => call(0, "set", key, { cookie: {} })));
  assert.equal(new Set(await call(1, "ids")).size, keys.length + 1, "a scan missed sessions");
  await call(2, "clear");
  assert.equal(await clients[0].exists(keys.map((key) => `sess:${key}`)), 0, "sessions survived clear()");
}

const scenarios = {
  keyv,
  current: async () => sessions(await import("redis"), (await import("connect-redis")).RedisStore),
  old: async () => sessions(await import("redis-4"), (await import("connect-redis-7")).default),
};
await scenarios[process.argv[2]]();
process.exit(0);
