// Buckets, keys and conflicts in the browser, on three real nodes.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { readFile } from "node:fs/promises";
import { connect } from "node:net";
import { after, before, test } from "node:test";
import { keyView, press, shows, startBrowser, startCluster, until, withPage } from "./harness.js";

let browser, cluster;
before(async () => ([browser, cluster] = [await startBrowser(), await startCluster()]));
after(() => Promise.all([browser?.close(), cluster?.stop()]));

const onPage = (name, body) => test(name, () => withPage(browser, cluster.url, body));
const curl = (key) => execFileSync("curl", ["-sS", "--noproxy", "*", "-w", " %{http_code} %{content_type}", `${cluster.http(2)}/v1/kv/default/${key}`], { encoding: "latin1" });

async function conflict(key, ...items) {
  for (const item of items) await cluster.put([{ key, content_type: "text/plain", ...item }]);
}

/** The button of the sibling that has this text. */
const ofSibling = (page, text, name) => page.locator(".siblings .card", { hasText: text }).getByRole("button", { name });

onPage("choosing a sibling with the keyboard leaves that value, with its type and TTL", async (page) => {
  await conflict("cart", { value: "milk" }, { value: "bread", content_type: "text/x-list", ttl: "1h" });
  assert.match(curl("cart"), / 300 /);
  await page.show(keyView("default", "cart"));
  await shows(page, ".siblings .card", /bread.*(1\sh|59\smin).* left/s);
  await ofSibling(page, "bread", /Keep/).focus();
  await page.keyboard.press("Enter");
  assert.match(curl("cart"), / 300 /, "nothing is written before the confirmation");
  await page.keyboard.press("Enter");
  await shows(page, ".notice", "The conflict is resolved");
  assert.equal(curl("cart"), "bread 200 text/x-list");
  await shows(page, ".card", /TTL(1\sh|59\smin).* left/);
});

onPage("an edit survives polling, and never overwrites a write that the page has not shown", async (page) => {
  await conflict("list", { value: "milk" }, { value: "bread" });
  await page.show(keyView("default", "list"));
  await ofSibling(page, "milk", /Edit/).click();
  await page.fill("#draft", "milk,bread");
  await conflict("list", { value: "eggs" });
  for (let polls = 0; polls < 2; polls++) await page.waitForResponse(/v1\/status/);
  assert.equal(await page.evaluate(() => document.activeElement.value), "milk,bread");
  await press(page, "Resolve conflict");
  await shows(page, ".notice", "another write arrived meanwhile");
  assert.deepEqual((await page.locator(".siblings pre").allTextContents()).sort(), ["eggs", "milk,bread"]);
  await ofSibling(page, "eggs", /Edit/).click();
  await page.fill("#draft", "milk,bread,eggs");
  await press(page, "Resolve conflict");
  await shows(page, ".notice", "The conflict is resolved");
  assert.equal(curl("list"), "milk,bread,eggs 200 text/plain");
});

for (const hours of [-5, 5]) {
  onPage(`TTLs go by the cluster time when the browser's clock is off by ${hours} hours`, async (page) => {
    await conflict(`skewed${hours}`, { value: "milk" }, { value: "bread", ttl: "1h" });
    await page.clock.setSystemTime(Date.now() + hours * 3_600_000);
    await page.show(keyView("default", `skewed${hours}`));
    await shows(page, ".siblings .card", /bread.*TTL(1\sh|59\smin).* left/s);
    await ofSibling(page, "bread", /Keep/).click();
    await shows(page, "form", "and expires at");
    assert.doesNotMatch(await page.innerText("main"), /expired/i);
  });
}

onPage("a resolution is not written with an expiry that has passed", async (page) => {
  await conflict("brief", { value: "lasting" }, { value: "fleeting", ttl: "12s" });
  await page.show(keyView("default", "brief"));
  await ofSibling(page, "fleeting", /Edit/).click();
  await page.fill("#draft", "merged");
  await until(() => "the sibling to expire", () => / 200 /.test(curl("brief")));
  await press(page, "Resolve conflict");
  await shows(page, ".notice", /Nothing was written.*has passed/);
  assert.equal(curl("brief"), "lasting 200 text/plain");
  await page.selectOption("#expiry", await page.locator("option", { hasText: "never expires" }).getAttribute("value"));
  await press(page, "Resolve conflict");
  await shows(page, ".notice", "The conflict is resolved");
  await shows(page, ".card", /merged.*TTLNone/s);
});

onPage("a resolution says that the bucket's TTL applies, even one that was set meanwhile", async (page) => {
  await conflict("key", { bucket: "later", value: "milk" }, { bucket: "later", value: "bread" });
  await page.show(keyView("later", "key"));
  await ofSibling(page, "milk", /Keep/).click();
  await shows(page, "form", "never expires");
  await fetch(`${cluster.http(0)}/v1/buckets/later`, { method: "PUT", body: '{"ttl": 7200}' });
  await press(page, "Resolve conflict");
  await shows(page, ".notice", /Nothing was written.*TTL has changed/);
  await shows(page, "form", /expires after the bucket's TTL of 2\sh/);
  await press(page, "Resolve conflict");
  await shows(page, ".card", /TTL[12]\sh.* left/);
});

onPage("a resolution does not bring back a key that was deleted meanwhile", async (page) => {
  await conflict("gone", { value: "milk" }, { value: "bread" });
  await page.show(keyView("default", "gone"));
  await ofSibling(page, "milk", /Keep/).click();
  await fetch(`${cluster.http(1)}/v1/kv/default/gone`, { method: "DELETE" });
  await press(page, "Resolve conflict");
  await shows(page, ".notice", /Nothing was written.*was deleted/);
  assert.match(curl("gone"), / 404 /);
});

onPage("binary values are edited as bytes, and invalid ones are not written", async (page) => {
  await conflict("blob", { value_b64: "AP8=" }, { value: "a\r\nb" });
  await page.show(keyView("default", "blob"));
  await ofSibling(page, "00 ff", /Edit/).click();
  await page.fill("#draft", "00 f");
  await press(page, "Resolve conflict");
  await shows(page, ".notice", "two hexadecimal digits");
  await page.fill("#draft", "00 fe 0d0a");
  await press(page, "Resolve conflict");
  await shows(page, ".notice", "The conflict is resolved");
  assert.equal(curl("blob"), "\x00\xfe\r\n 200 text/plain");
  const [download] = await Promise.all([page.waitForEvent("download"), press(page, "Download")]);
  assert.deepEqual([...(await readFile(await download.path()))], [0, 254, 13, 10]);
});

onPage("HTML in a bucket, a key and a value stays text", async (page) => {
  const html = (name) => `<img src=x onerror="window.ran=1"><script>window.ran=1</script><b>${name}</b>`;
  await cluster.put([{ bucket: html("bucket"), key: html("key"), value: html("value"), content_type: "text/html" }]);
  const noMarkup = async () => assert.equal(await page.locator("main :is(img, script, b)").count(), 0);
  await page.show("buckets");
  for (const name of ["bucket", "key"]) {
    const link = page.getByRole("link", { name: html(name), exact: true });
    await link.waitFor();
    await noMarkup();
    await link.click();
  }
  assert.equal(await page.textContent("pre"), html("value"));
  assert.equal(await page.textContent("h1"), html("key"));
  assert.deepEqual(await page.locator(".stored .clip").allTextContents(), Array(3).fill(html("value")));
  await noMarkup();
  assert.equal(await page.evaluate(() => window.ran), undefined);
});

test("the policy forbids markup from strings, should a view ever try", () =>
  withPage(browser, cluster.url, async (page) => {
    await page.show("");
    await assert.rejects(page.evaluate(() => Reflect.set(document.body, "innerHTML", "<b>x</b>")), /TrustedHTML/);
  }, /TrustedHTML/));

onPage("JSON, collections and counters are shown as what they are", async (page) => {
  await fetch(`${cluster.http(0)}/v1/buckets/redis-0`, { method: "PUT", body: '{"mode": "redis"}' });
  const parts = (key, type, value) => ({ bucket: "redis-0", key, value: JSON.stringify({ type, value }), content_type: "application/vnd.kvasir.parts+json" });
  const json = { key: "json", value: '{"id":12345678901234567890,"tags":[],"say":["a,\\"b\\":{"]}' };
  await cluster.put([json, parts("hash", "hash", { name: "Ada", photo: { base64: "/w==" } }), parts("set", "set", ["red"])]);
  await cluster.put([parts("zset", "zset", [["b", "inf"], ["a", 1.5]]), parts("list", "list", ["y", "x"])]);
  await page.show(keyView("default", "json"));
  assert.equal(await page.textContent("pre"), '{\n  "id": 12345678901234567890,\n  "tags": [],\n  "say": [\n    "a,\\"b\\":{"\n  ]\n}');
  for (const [key, kind, cells] of [
    ["hash", "Hash of 2 fields", ["name", "Ada", "photo", "\\xff"]],
    ["set", "Set of 1 member", ["red"]],
    ["zset", "Sorted set of 2 members", ["0", "a", "1.5", "1", "b", "inf"]],
    ["list", "List of 2 items", ["0", "y", "1", "x"]],
  ]) {
    await page.show(keyView("redis-0", key));
    await shows(page, ".card", kind);
    assert.deepEqual(await page.locator(".content td").allTextContents(), cells);
  }
  await page.show(keyView("redis-0", "zset"));
  await shows(page, ".stored", "a = 1.5");
  // Only a database at local levels stores increments.
  await fetch(`${cluster.http(0)}/v1/buckets/redis-9`, { method: "PUT", body: '{"mode": "redis", "r": "local_quorum", "w": "local_quorum"}' });
  const redis = connect(cluster.redisPort, "127.0.0.1");
  for (const command of ["SELECT 9", "INCRBY visits 5", "HSET user visits 1", "HINCRBY user visits 4"]) {
    redis.write(`${command}\r\n`);
    await once(redis, "data");
  }
  redis.destroy();
  await page.show(keyView("redis-9", "visits"));
  await shows(page, ".card", /5WrittenNot recorded/);
  await shows(page, ".stored", "increments that add up to 5");
  await page.show(keyView("redis-9", "user"));
  await shows(page, ".stored", /visits = 1plus increments of 4/);
  await page.show(keyView("default", "absent"));
  await shows(page, ".notice", "This key has no value");
});

onPage("conflicts are found among thousands of keys, and their differences are marked", async (page) => {
  const cart = (...items) => ({ bucket: "carts", key: "7", content_type: "application/json", value: JSON.stringify({ user: "ada", items }) });
  for (const from of [1000, 2000]) await cluster.put(Array.from({ length: 1000 }, (_, number) => ({ bucket: "carts", key: `${from + number}`, value: "v" })));
  for (const items of [["tea"], ["tea", "eggs"]]) await cluster.put([cart(...items)]);
  await page.show("bucket?bucket=carts");
  await page.getByLabel("Only conflicts").check();
  await shows(page, "footer", /^1 key, end of the list/);
  await page.getByRole("link", { name: "7", exact: true }).click();
  await shows(page, ".siblings .card", /Newest.*eggs/s);
  assert.deepEqual(await page.locator("mark").allTextContents(), [',\n    "eggs"']);
  await ofSibling(page, "eggs", /Edit/).click();
  await shows(page, ".card[aria-current]", "eggs");
  const draft = await page.inputValue("#draft");
  assert.match(draft, /\n {4}"eggs"/);
  await page.fill("#draft", draft.replace("eggs", "two eggs"));
  await press(page, "Resolve conflict");
  await shows(page, ".notice", "The conflict is resolved");
  assert.equal(await (await fetch(`${cluster.http(1)}/v1/kv/carts/7`)).text(), cart("tea", "two eggs").value);
});

onPage("keys that look alike are told apart, and long ones are shortened", async (page) => {
  const long = `${"a".repeat(4093)}end`;
  await cluster.put(["name", "name ", "name\u00a0", long].map((key) => ({ bucket: "alike", key, value: "v" })));
  await page.show("bucket?bucket=alike");
  await shows(page, "footer", "4 keys");
  const names = [`${"a".repeat(79)}…${long.slice(-40)}`, "name", "name\\u00a0", "name\\x20"];
  assert.deepEqual((await page.locator("td a").allTextContents()).sort(), names);
  await page.getByRole("link", { name: names[0] }).click();
  await page.click("summary");
  await page.waitForResponse(/v1\/status/);
  assert.deepEqual([await page.textContent("h1"), await page.innerText("details p")], [names[0], long]);
});

onPage("keys that a URL would mangle are opened from the list", async (page) => {
  const keys = [[{ key: ".." }, ".."], [{ key: "a/../b?c=1&d#e+f %41" }, "a/../b?c=1&d#e+f %41"], [{ key_b64: "/wA=" }, "\\xff\\x00"], [{ key: "열쇠" }, "열쇠"]];
  await cluster.put(keys.map(([key], index) => ({ bucket: "constructor", value: `value ${index}`, ...key })));
  for (const [index, [, name]] of keys.entries()) {
    await page.show("bucket?bucket=constructor");
    await page.getByRole("link", { name, exact: true }).click();
    assert.equal(await page.textContent("pre"), `value ${index}`);
  }
});

onPage("pages of a prefix hold each key once", async (page) => {
  const wanted = Array.from({ length: 120 }, (_, number) => `user/${number}`);
  await cluster.put([...wanted, ...wanted.map((key) => `other/${key}`)].map((key) => ({ bucket: "paged", key, value: "v" })));
  await page.show("buckets");
  await shows(page, "tr", /paged.*240/);
  await page.getByRole("link", { name: "paged" }).click();
  await page.fill("#prefix", "user/");
  await page.keyboard.press("Enter");
  await page.waitForURL(/prefix=/);
  const seen = [];
  const listed = async (state) => {
    await until(() => `a new page with ${state}`, async () => {
      const [keys, footer] = await page.evaluate(() => ["td a", "footer"].map((part) => [...document.querySelectorAll(part)].map((one) => one.textContent)));
      return state.test(footer[0]) && keys.every((key) => key.startsWith("user/")) && !seen.includes(keys[0]);
    });
    seen.push(...(await page.locator("td a").allTextContents()));
  };
  for (let full = 0; full < 2; full++) {
    await listed(/^50 keys/);
    await page.getByRole("link", { name: "Next" }).click();
  }
  await listed(/^20 keys, end of the list/);
  assert.deepEqual([...seen].sort(), wanted.sort());
  await page.getByRole("link", { name: "Previous" }).click();
  await page.getByRole("link", { name: seen[50], exact: true }).waitFor();
});

onPage("a long collection is paged from either end", async (page) => {
  await fetch(`${cluster.http(0)}/v1/buckets/redis-0`, { method: "PUT", body: '{"mode": "redis"}' });
  const names = Array.from({ length: 300 }, (_, number) => `p${number}`);
  for (const [type, value, [forward, backward], [first, last]] of [
    ["zset", names.map((name, score) => [name, score]), ["Lowest first", "Highest first"], [/^(0|299)p00$/, /^0p299299$/]],
    ["list", names, ["Head first", "Tail first"], [/^0p0$/, /^299p299$/]],
    ["set", names, ["Ascending", "Descending"], [/^p0$/, /^p99$/]],
  ]) {
    const key = `long-${type}`;
    await cluster.put([{ bucket: "redis-0", key, value: JSON.stringify({ type, value }), content_type: "application/vnd.kvasir.parts+json" }]);
    await page.show(keyView("redis-0", key));
    await press(page, backward);
    await shows(page, ".content tr:first-child", last);
    assert.equal(await page.locator(".content tbody tr").count(), 200);
    await press(page, "Next");
    await shows(page, ".content tbody tr:last-child", first);
    assert.equal(await page.locator(".content tbody tr").count(), 100);
    await press(page, forward);
    await shows(page, ".content tr:first-child", first);
  }
});
