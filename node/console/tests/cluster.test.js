// The overview and the ring in the browser, while real nodes fail and join.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { keyView, press, shows, showsNextStep, startBrowser, startCluster, until, withPage } from "./harness.js";
import { mockLargeCluster } from "./large-cluster.js";

let browser, cluster;
before(async () => {
  // Moves are slow enough to be watched.
  [browser, cluster] = [await startBrowser(), await startCluster(["moves.rate=24KiB"], ["--zones", "3"])];
  await cluster.put(Array.from({ length: 800 }, (_, number) => ({ key: `key/${number}`, value: "v".repeat(1000) })));
});
after(() => Promise.all([browser?.close(), cluster?.stop()]));

const onPage = (name, body, expected) => test(name, () => withPage(browser, cluster.url, body, expected));

onPage("the overview shows every node's keys, and requests that went to other nodes", async (page) => {
  await page.show("");
  await shows(page, "h1", "Your data is safe");
  for (const node of [0, 1, 2]) await shows(page, "tr", new RegExp(`dev-${node}.*Up.*zone-${node}.*800.* free`));
  const total = async () => (await (await fetch(new URL("../v1/activity?step=60", cluster.url))).json()).points.reduce((sum, point) => sum + point.requests, 0);
  await until(() => "the first batch to be counted", total);
  const before = await total();
  for (let number = 0; number < 40; number++) await (await fetch(`${cluster.http(1 + (number % 2))}/v1/kv/default/key/${number}`)).text();
  await until(() => "40 more requests", async () => (await total()) === before + 40);
  await page.getByRole("img", { name: /^Latency, p99: at most (?!0 )/ }).waitFor();
  await page.getByRole("img", { name: /^Server errors: at most 0 / }).waitFor();
});

onPage("the theme is kept, and a phone needs no sideways scrolling", async (page) => {
  const background = () => page.evaluate(() => getComputedStyle(document.documentElement).backgroundColor);
  await page.show("");
  const light = await background();
  await press(page, "Switch between light and dark");
  await page.reload();
  assert.notEqual(await background(), light);
  await page.setViewportSize({ width: 360, height: 700 });
  for (const [view, last] of [["", "Nodes"], ["ring", "Owners"], ["bucket?bucket=default", "key/"], [keyView("default", "key/1"), "Position"]]) {
    await page.show(view);
    await shows(page, ".card", last);
    assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 360, view);
  }
});

onPage("a killed node appears as down, with advice, hints and marks on the ring", async (page) => {
  await page.show("");
  await shows(page, "h1", "Your data is safe");
  await cluster.type("kill 2", /was killed/);
  await shows(page, "tr", /dev-2.*Down/);
  await shows(page, "#verdict", /fewer replicas.*start it again on dev-2/);
  await showsNextStep(page, cluster);
  await shows(page, "header", /Degraded, says dev-0/);
  const viewport = page.viewportSize();
  await page.setViewportSize({ width: 390, height: 800 });
  assert.ok(await page.locator("header .live").isVisible(), "a phone shows the verdict too");
  const id = (await cluster.status()).nodes.find((node) => node.machine === "dev-2").id.slice(0, 8);
  await shows(page, "#verdict", `dev-2 (${id}) is down`);
  assert.match(await page.locator("tr", { hasText: "Down" }).innerText(), new RegExp(`dev-2\\s+${id}`), "and a node's name with its ID");
  await page.setViewportSize(viewport);
  await shows(page, ".card", "Without 1 node that did not respond");
  await cluster.put([{ key: "missed", value: "v" }], { w: "quorum" });
  await page.show(keyView("default", "missed"));
  await shows(page, "tr", `dev-2${id}No response`);
  await shows(page, "tr", /dev-1\w{8}In sync/);
  await page.show("ring");
  await shows(page, "#legend", "64 under-replicated");
  await page.locator("#dial .mark.warn").waitFor();
  await shows(page, "#maintenance", /Hinted handoffWaiting\d+ hint/);
  await page.focus("#dial");
  for (const key of ["ArrowRight", "ArrowLeft"]) await page.keyboard.press(key);
  await shows(page, "#partition", /Partition 63 Under-replicated.*dev-2Not up/);
  await cluster.type("start 2", /is ready/);
  await shows(page, "#legend", /^0 under-replicated/);
  await shows(page, "#maintenance", "Nothing pending");
});

onPage("a join shows progress and ends", async (page) => {
  await page.show("ring");
  await shows(page, ".owners", "dev-2");
  await Promise.all([
    cluster.type("add", /is done/),
    shows(page, "#operations", /Join dev-3Running[1-9]\d* of \d+ replicas moved/),
    page.locator("#dial .mark.busy").waitFor(),
    shows(page, ".owner", /dev-3\w{8}Joining/),
  ]);
  await shows(page, "#operations", /Join dev-3Done(\d+) of \1 replicas moved/);
  await shows(page, ".owner", /dev-3\w{8}[1-9]\d\.\d%/);
  await shows(page, "#legend", /quorum0 moving/);
});

onPage("with 100 nodes, those in trouble come first and each can be found on the ring", async (page) => {
  await mockLargeCluster(page, true);
  await page.show("");
  await shows(page, "h1", "cannot be read or written");
  await shows(page, "#verdict .command", /^kvasir ring apply replace/);
  assert.deepEqual(await page.locator("tbody tr:nth-child(-n+5) .badge").allTextContents(), ["Down", "Down", "Down", "Joining", "Up"]);
  await press(page, "Show all 100");
  assert.equal(await page.locator("tbody tr").count(), 100);
  await page.show("ring");
  await page.locator(".owner", { hasText: "shop-c-20" }).click();
  await shows(page, "#dial", "replicas on shop-c-20");
  await shows(page, "#legend", /on shop-c-20on other nodesowner not up/);
  await shows(page, "#maintenance", /4,559 of 11,640 comparisons/);
  for (const tone of ["warn", "bad", "busy"]) await page.locator(`#dial .mark.${tone}`).waitFor();
});

// The browser itself logs each request that finds no server.
onPage("a node that hangs or dies leaves no old figures on its page", async (page) => {
  await page.show("");
  for (const [fault, remedy] of [["pause 0", "resume 0"], ["kill 0", "start 0"]]) {
    await shows(page, "tr", "dev-1");
    await cluster.type(fault, /node 0/);
    await shows(page, "h1", "dev-0 is not responding");
    assert.equal(await page.locator("table, .chart, #verdict").count(), 0);
    await cluster.type(remedy, /node 0/);
  }
  await shows(page, "h1", "Your data is safe");
}, /net::ERR_(CONNECTION_(REFUSED|RESET)|EMPTY_RESPONSE)/);
