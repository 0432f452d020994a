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

/** The text of each cell of a table, by row. */
const rowsOf = (page, name) => page.locator(`table[aria-label="${name}"] tbody tr`).evaluateAll((rows) => rows.map((row) => [...row.cells].map((cell) => cell.textContent)));

async function putStream(key, value) {
  const headers = { "content-type": "application/vnd.kvasir.parts+json" };
  const response = await fetch(`${cluster.http(0)}/v1/kv/redis-0/${key}`, { method: "PUT", headers, body: JSON.stringify({ type: "stream", value }) });
  assert.equal(response.status, 204, await response.text());
}

onDatabase("a stream shows its entries, groups and consumers, and users' text stays text", async (page) => {
  await redis("XGROUP CREATE events <b>mail</b> 0 MKSTREAM");
  await page.show(keyView("redis-0", "events"));
  await shows(page, ".card", /Stream of 0 entries.*The stream is empty/);
  assert.deepEqual(await rowsOf(page, "Consumer groups"), [["<b>mail</b>", "0-0", "0", "0", "0"]]);
  // As numbers of JavaScript, the last two IDs would be equal.
  const ids = ["9-0", "10-0", "1800000000123-0", "18446744073709551614-0", "18446744073709551615-0"];
  for (const id of ids) await redis(`XADD events ${id} <i>to</i> <img> <i>to</i> "\\xff"`);
  await redis(`XGROUP CREATE events "\\xfe" ${ids[3]}`);
  await redis("XGROUP CREATECONSUMER events <b>mail</b> idle");
  await redis("XREADGROUP GROUP <b>mail</b> worker<hr> COUNT 2 STREAMS events >");
  await press(page, "Refresh");
  await shows(page, ".card", "Stream of 5 entries");
  const times = ["", "", "2027-01-15 08:00:00.123 UTC", "", ""];
  assert.deepEqual(await rowsOf(page, "Stream"), ids.map((id, index) => [id, times[index], "<i>to</i><img><i>to</i>\\xff"]));
  assert.deepEqual(await rowsOf(page, "Consumer groups"), [["<b>mail</b>", "10-0", "3", "2", "2"], ["\\xfe", ids[3], "1", "0", "0"]]);
  const consumers = (await rowsOf(page, "Consumers")).map((row) => row.map((text) => text.replace(/^\d{4}-.* UTC$/, "time")));
  assert.deepEqual(consumers, [["worker<hr>", "<b>mail</b>", "2", "9-0", "time", "time"], ["idle", "<b>mail</b>", "0", "", "time", "Never"]]);
  assert.equal(await page.locator("main :is(b, i, img, hr)").count(), 0);
});

onDatabase("a long stream is paged and searched, and what is cut off is counted", async (page) => {
  const entries = Array.from({ length: 450 }, (_, index) => [`${index + 1}-0`, ["job", "mail", "to", `user:${index + 1}.`]]);
  entries[449][1] = Array.from({ length: 120 }, (_, index) => `part${index}`);
  const consumers = Array.from({ length: 201 }, (_, index) => ({ name: `worker${index}`, seen_ms: 1, active_ms: null, pending: [] }));
  await putStream("jobs", { entries, last_id: "450-0", entries_added: 450, max_deleted_id: "0-0", groups: [{ name: "all", last_id: "99-5", entries_read: null, consumers }] });
  const ids = async () => (await rowsOf(page, "Stream")).map(([id]) => id);
  await page.show(keyView("redis-0", "jobs"));
  await shows(page, ".tools", "1–200 of 450");
  assert.deepEqual(await rowsOf(page, "Consumer groups"), [["all", "99-5", "351", "201", "0"]]);
  await shows(page, ".card", "The first 200 of 201 consumers");
  await press(page, "Next");
  assert.equal((await ids())[0], "201-0");
  await press(page, "Newest first");
  await shows(page, ".content tr:first-child", /^450-0.*part99Only the first 50 of 60 fields/);
  await page.getByLabel("Search entries").fill("user:77.");
  assert.deepEqual(await ids(), ["77-0"]);
  await page.fill("#find", "77-0");
  await page.reload();
  await shows(page, ".tools", "4 found");
  assert.deepEqual(await ids(), ["77-0", "377-0", "277-0", "177-0"]);
  await page.fill("#find", "absent");
  await shows(page, ".content", "No entry contains this text.");
});
