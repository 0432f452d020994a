// One socket.io server per node, each with one browser, acts as one server. Arguments: the ports.
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { setTimeout as sleep } from "node:timers/promises";
import { createAdapter } from "@socket.io/redis-adapter";
import { createClient } from "redis";
import { Server } from "socket.io";
import { io as connect } from "socket.io-client";

async function serve(port, node) {
  const publisher = await createClient({ url: `redis://127.0.0.1:${port}` }).connect();
  const subscriber = await publisher.duplicate().connect();
  const http = createServer().listen(0, "127.0.0.1");
  await once(http, "listening");
  const server = new Server(http, { adapter: createAdapter(publisher, subscriber) });
  server.on("connection", (socket) => socket.join(`room ${node}`));
  const [browser, received] = [connect(`http://127.0.0.1:${http.address().port}`), []];
  browser.on("news", (news) => received.push(news));
  browser.on("question", (reply) => reply(node));
  await once(browser, "connect");
  // The adapter does not wait for its subscriptions; this reply comes after theirs.
  await subscriber.ping();
  return { server, received };
}

const nodes = await Promise.all(process.argv.slice(2).map(serve));
const { server } = nodes[0];
const news = [...Array(200).keys(), Buffer.from([0, 255, 13, 10])];
server.to("room 1").emit("news", "private");
for (const item of news) server.emit("news", item);
const expected = nodes.map((_, node) => (node === 1 ? ["private", ...news] : news));
for (let turn = 0; turn < 200 && nodes.some(({ received }, node) => received.length < expected[node].length); turn++) await sleep(50);
assert.deepEqual(nodes.map(({ received }) => received), expected);
// These wait for as many servers as PUBSUB NUMSUB counts.
for (const { server } of nodes) {
  assert.equal((await server.fetchSockets()).length, nodes.length, "fetchSockets() missed a server");
  assert.deepEqual((await server.timeout(10_000).emitWithAck("question")).sort(), [...nodes.keys()]);
}
process.exit(0);
