// Finding keys and members, and coming back to them.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFile } from "node:fs/promises";
import { connect } from "node:net";
import { after, before, test } from "node:test";
import { keyView, press, refusal, shows, startBrowser, startCluster, until, withPage } from "./harness.js";

let browser, cluster;
before(async () => {
  [browser, cluster] = [await startBrowser(), await startCluster()];
  for (const [bucket, mode] of [["redis-0", "redis"], ["last", "lastWriteWins"]]) await fetch(`${cluster.http(0)}/v1/buckets/${bucket}`, { method: "PUT", body: JSON.stringify({ mode }) });
  await cluster.put(Array.from({ length: 160 }, (_, number) => ({ bucket: "many", key: `key/${number}`, value: "v" })));
});
after(() => Promise.all([browser?.close(), cluster?.stop()]));

const onPage = (name, body, expected) => test(name, () => withPage(browser, cluster.url, body, expected));
const putParts = (key, type, value) => cluster.put([{ bucket: "redis-0", key, value: JSON.stringify({ type, value }), content_type: "application/vnd.kvasir.parts+json" }]);
const firstRow = (page) => page.locator(".content tbody tr").first().locator("td").allTextContents();

onPage("Filter searches again each time", async (page) => {
  await page.show("bucket?bucket=again&prefix=cart");
  await shows(page, ".empty", "No key has this prefix");
  await cluster.put([{ bucket: "again", key: "cart/1", value: "milk" }]);
  await press(page, "Filter");
  await shows(page, "footer", "1 key, end of the list");
  await page.getByLabel("Only conflicts").check();
  await shows(page, ".empty", "No conflicts were found");
  await cluster.put([{ bucket: "again", key: "cart/1", value: "eggs" }]);
  await press(page, "Filter");
  await shows(page, "tr", "cart/12 siblings");
});

// The browser itself logs each response with status 503.
onPage("a listing that failed has no end, and can be tried again", async (page) => {
  await cluster.put([{ bucket: "failing", key: "cart", value: "milk" }]);
  const short = { keys: [{ key: "first", siblings: 1, bytes: 1 }], next: "more", progress: 0.5, owners: 2, standins: 0 };
  for (const [path, firstPage, footer] of [["whoami?*"], ["data/kv/*"], ["data/kv/*", short, "after 1 key"]]) {
    await page.route(`**/v1/${path}`, (route) => route.fulfill(firstPage && !route.request().url().includes("cursor") ? { json: firstPage } : { status: 503, json: refusal }));
    await page.goto("about:blank");
    await page.show("bucket?bucket=failing");
    await shows(page, "[role=alert]", "Cannot list the keys");
    assert.match(await page.innerText("footer"), new RegExp(`^The listing failed ?${footer ?? ""}`));
    assert.doesNotMatch(await page.innerText("main"), /0 keys|end of the list|is empty|`/);
    await page.unroute(`**/v1/${path}`);
    await press(page, firstPage ? "Filter" : "Try again");
    await shows(page, "footer", "1 key, end of the list");
    assert.equal(await page.locator("[role=alert]").count(), 0);
  }
}, /status of 503/);

onPage("Written is a time only where the timestamp is one", async (page) => {
  const written = async (bucket, key) => {
    await page.show(keyView(bucket, key));
    await shows(page, "h1", key);
    return page.locator(".facts div", { hasText: "Written" }).locator("dd").textContent();
  };
  const redis = connect(cluster.redisPort, "127.0.0.1");
  const commands = ["RPUSH list a", "HSET hdel a 1 b 2", "HDEL hdel a", "HSET hincrby a 1", "HINCRBY hincrby a 1", "ZADD zincrby 1 a", "ZINCRBY zincrby 1 a", "SET incr 1", "INCR incr"];
  for (const command of commands) {
    redis.write(`${command}\r\n`);
    assert.doesNotMatch(String(await once(redis, "data")), /^-/);
  }
  redis.destroy();
  for (const key of ["list", "hdel", "hincrby", "zincrby", "incr"]) assert.equal(await written("redis-0", key), "Not recorded", key);
  for (const bucket of ["default", "last"]) {
    const start = Date.now();
    await cluster.put([{ bucket, key: `in-${bucket}`, value: "v", if_none_match: "*" }]);
    const end = Date.now();
    const [, time, lag = 0] = /^(.*) UTC(?: or up to (\d+)\ss later)?$/.exec(await written(bucket, `in-${bucket}`));
    // Fractions of a second are not shown.
    assert.ok(Date.parse(`${time}Z`) <= end && Date.parse(`${time}Z`) + lag * 1000 > start - 1000, `${bucket}: ${time}`);
  }
});

onPage("a key that spells an escape, or differs in the middle of a long name, looks like no other", async (page) => {
  const long = (middle) => `${"a".repeat(100)}${middle}${"a".repeat(100)}`;
  await cluster.put(["v/trail ", "v/trail\\x20", long(1), long(2)].map((key) => ({ bucket: "alike", key, value: "v" })));
  await page.show("bucket?bucket=alike");
  await shows(page, "footer", "4 keys");
  assert.deepEqual((await page.locator("td a").allTextContents()).sort(), [long(1), long(2), "v/trail\\\\x20", "v/trail\\x20"]);
});

onPage("fields and members get room and keep their order, and a cut value can be downloaded", async (page) => {
  const [name, value] = ["session:2f1c9a7e-55d0-4c1b-9f3e-0a6b7c8d9e0f", "long ".repeat(1000)];
  const lines = (text) => page.getByText(text, { exact: true }).evaluate((element) => {
    const range = document.createRange();
    range.selectNodeContents(element);
    return range.getClientRects().length;
  });
  await putParts("wide-hash", "hash", { "-1": "a", 10: "b", 9: "c", [name]: value });
  await putParts("wide-zset", "zset", [[name, 1]]);
  await page.show(keyView("redis-0", "wide-hash"));
  assert.equal(await lines(name), 1);
  assert.deepEqual(await page.locator(".content td:first-child").allTextContents(), ["-1", "10", "9", name]);
  const [download] = await Promise.all([page.waitForEvent("download"), press(page, "Download all of it")]);
  assert.equal(await readFile(await download.path(), "utf8"), value);
  await page.show(keyView("redis-0", "wide-zset"));
  await shows(page, ".card", "Sorted set");
  assert.equal(await lines(name), 1);
});

onPage("a collection has ranks, a search and a jump, and its link leads to the same place", async (page) => {
  const names = Array.from({ length: 5000 }, (_, number) => `p${number}`);
  const jump = async (label, number) => {
    await page.getByLabel(label, { exact: true }).fill(String(number));
    await page.keyboard.press("Enter");
  };
  const startsWith = async (row) => {
    assert.deepEqual(await firstRow(page), row);
    await page.reload();
    await shows(page, ".content td", row.at(-1));
    assert.deepEqual(await firstRow(page), row);
  };
  await Promise.all([putParts("board", "zset", names.map((name, number) => [name, number * 2])), putParts("queue", "list", names), putParts("users", "hash", { a: "x", b: "<b>needle</b>", ...Object.fromEntries(names.map((name) => [name, "y"])) })]);
  await page.show(keyView("redis-0", "board"));
  await jump("Go to rank", 2500);
  await startsWith(["2500", "p2500", "5000"]);
  await press(page, "Highest first");
  await press(page, "Next");
  await startsWith(["200", "p4799", "9598"]);
  await page.getByLabel("Search members").pressSequentially("p42");
  await shows(page, "[role=status]", "1–111 of 111 found");
  await startsWith(["4957", "p42", "84"]);
  await press(page, "Go to rank 4957");
  await shows(page, ".content tr:nth-child(2)", "4958p41");
  assert.equal(await page.inputValue("#find"), "");
  await page.show(keyView("redis-0", "queue"));
  await press(page, "Tail first");
  await jump("Go to index", 1234);
  await startsWith(["1234", "p1234"]);
  await page.show(keyView("redis-0", "users"));
  await jump("Go to row", 2);
  await startsWith(["b", "<b>needle</b>"]);
  await page.getByLabel("Search fields").fill("needle");
  await shows(page, "[role=status]", "1 of 1 found");
  await page.getByLabel("Search fields").fill("thread");
  await shows(page, ".empty", "No field contains this text");
});

onPage("each key has its title, and Back returns to the same place in the list", async (page) => {
  await page.show("bucket?bucket=many");
  await shows(page, "footer", "50 keys");
  await shows(page, ".facts", "160");
  const link = page.locator("td a").nth(40);
  await link.scrollIntoViewIfNeeded();
  const [name, position] = [await link.textContent(), await page.evaluate(() => scrollY)];
  assert.ok(position > 500);
  await link.click();
  await shows(page, ".card", "Position");
  assert.match(await page.title(), new RegExp(`^${name} · many · `));
  assert.equal(await page.evaluate(() => scrollY), 0);
  for (const comeBack of [() => page.goBack(), () => page.reload()]) {
    await comeBack();
    await shows(page, "footer", "50 keys");
    await until(() => "the old position", async () => (await page.evaluate(() => scrollY)) === position);
  }
  assert.match(await page.title(), /^many · /);
});

onPage("a reload keeps Previous and the range of the charts", async (page) => {
  const firsts = [];
  await page.show("bucket?bucket=many");
  for (let number = 0; number < 3; number++) {
    await until(() => "a new page", async () => /^50 keys/.test(await page.innerText("footer")) && !firsts.includes(await page.textContent("td a")));
    firsts.push(await page.textContent("td a"));
    await page.getByRole("link", { name: "Next" }).click();
  }
  for (const first of firsts.reverse()) {
    await page.reload();
    await page.getByRole("link", { name: "Previous" }).click();
    await page.getByRole("link", { name: first, exact: true }).waitFor();
  }
  await page.show("");
  await press(page, "1 h");
  await page.reload();
  assert.equal(await page.textContent(".segments [aria-pressed=true]"), "1 h");
});
