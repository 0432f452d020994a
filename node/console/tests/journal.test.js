// The Redis databases of mode `serial` and their journal, in the browser and in `kvasir status`.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { connect } from "node:net";
import { after, before, test } from "node:test";
import { KVASIR, keyView, press, shows, startBrowser, startCluster, until, withPage } from "./harness.js";

let browser, cluster;
before(async () => {
  [browser, cluster] = [await startBrowser(), await startCluster()];
});
after(() => Promise.all([browser?.close(), cluster?.stop()]));

const kvasir = (...words) => execFileSync(KVASIR, [...words, "--server", cluster.http(0)], { encoding: "utf8" });

/** Runs a command on the Redis port, in database 0, and returns its short reply. */
async function redis(command) {
  const socket = connect(cluster.redisPort, "127.0.0.1");
  socket.write(`${command}\r\n`);
  const [reply] = await once(socket, "data");
  socket.destroy();
  assert.doesNotMatch(String(reply), /^-/);
  return String(reply).trim();
}

/** A test that starts with an empty database. */
const onDatabase = (name, body) =>
  test(name, async () => {
    kvasir("bucket", "set", "redis-0", "--mode", "serial");
    await redis("FLUSHDB");
    await withPage(browser, cluster.url, body);
  });

test("the overview names the leader once there is a journal", () =>
  withPage(browser, cluster.url, async (page) => {
    await page.show("");
    await shows(page, "dt", "Nodes up");
    assert.equal(await page.locator("#journal").count(), 0);
    kvasir("bucket", "set", "redis-0", "--mode", "serial");
    const { node } = await until(() => "a leader", async () => (await cluster.status()).journal?.leader);
    const { machine } = (await cluster.status()).nodes.find(({ id }) => id === node);
    await shows(page, "#journal div", `Redis leader${machine}`);
    await shows(page, "#journal div", "Unstored keys0");
    assert.match(kvasir("status"), new RegExp(`leader ${node.slice(0, 8)}   unstored keys 0   takeovers seen 0`));
  }));

onDatabase("keys are counted, listed and opened right after their writes", async (page) => {
  await redis("MSET user:1 Ada user:2 Grace gone soon");
  await redis("SADD colours red");
  await redis("DEL gone");
  await page.show("buckets");
  await shows(page, "tr", /^redis-03\d.*Redis, serial/);
  await page.getByRole("link", { name: "redis-0" }).click();
  await shows(page, "footer", "3 keys, end of the list");
  assert.deepEqual((await page.locator("td a").allTextContents()).sort(), ["colours", "user:1", "user:2"]);
  await page.fill("#prefix", "user:");
  await page.keyboard.press("Enter");
  await shows(page, "footer", "2 keys, end of the list");
  await page.getByRole("link", { name: "user:2", exact: true }).click();
  assert.equal(await page.textContent("pre"), "Grace");
  assert.deepEqual(await page.locator(".stored .clip").allTextContents(), Array(3).fill("Grace"));
});

onDatabase("each type is shown as what it is, also if it takes many pages", async (page) => {
  for (const [command, kind, cells] of [
    ["HSET hash name Ada", "Hash of 1 field", ["name", "Ada"]],
    ["SADD set red green", "Set of 2 members", ["green", "red"]],
    ["ZADD zset inf b 1.5 a", "Sorted set of 2 members", ["0", "a", "1.5", "1", "b", "inf"]],
    ["RPUSH list y x", "List of 2 items", ["0", "y", "1", "x"]],
  ]) {
    await redis(command);
    await page.show(keyView("redis-0", command.split(" ")[1]));
    await shows(page, ".card", kind);
    assert.deepEqual(await page.locator(".content td").allTextContents(), cells);
  }
  await redis(`RPUSH long ${Array.from({ length: 3000 }, (_, number) => `job:${number}`).join(" ")}`);
  await page.show(keyView("redis-0", "long"));
  await shows(page, ".card", /List of 3.?000 items/);
  await press(page, "Tail first");
  await shows(page, ".content tr:first-child", /^2.?999job:2999$/);
});

onDatabase("a key's page follows its changes on either port", async (page) => {
  const refreshed = async (selector, text) => {
    await press(page, "Refresh");
    await shows(page, selector, text);
  };
  await page.show(keyView("redis-0", "note"));
  await shows(page, ".notice", "This key has no value");
  await redis("SET note milk EX 3600");
  await refreshed(".card", /milk.*TTL(1\sh|59\smin).* left/s);
  // The route on which the console itself writes.
  const status = await page.evaluate(async () => {
    const { onKey } = await import("./api.js");
    const [bucket, key] = ["redis-0", "note"].map((name) => new TextEncoder().encode(name));
    const { context } = await onKey(bucket, key, { op: "get" });
    return (await onKey(bucket, key, { op: "put", value: "bread", context })).status;
  });
  assert.deepEqual([status, await redis("GET note")], [204, "$5\r\nbread"]);
  await refreshed(".card", /bread.*TTLNone/s);
  await redis("DEL note");
  await refreshed(".notice", "This key has no value");
});
