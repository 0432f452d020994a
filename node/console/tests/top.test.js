// A hot key, a large key and a delayed node among ordinary load, in the browser and in `kvasir top`.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { after, before, test } from "node:test";
import { KVASIR, shows, startBrowser, startCluster, withPage } from "./harness.js";

const HOT = "<b>hot</b>\u001b[31m";

let browser, cluster;
before(async () => {
  [browser, cluster] = [await startBrowser(), await startCluster()];
  await cluster.put([HOT, ...Array(900).keys()].map((key) => ({ key: String(key), value: "secret" })));
  await cluster.put([{ key: "large", value: "secret".repeat(50_000) }]);
  const body = JSON.stringify(Array(600).fill({ op: "get", bucket: "default", key: HOT }));
  await fetch(`${cluster.http(1)}/v1/batch`, { method: "POST", body });
  await cluster.type("slow 2 200ms", /200/);
  for (const key of [1, 2, 3]) await fetch(`${cluster.http(0)}/v1/kv/default/${key}?r=all`);
});
after(() => Promise.all([browser?.close(), cluster?.stop()]));

const delayed = async () => (await cluster.status()).nodes.find((node) => cluster.http(2).endsWith(node.http));

test("kvasir top names all three", async () => {
  const top = (...options) => execFileSync(KVASIR, ["top", "--server", cluster.http(0), ...options], { encoding: "utf8" });
  const [text, id] = [top(), (await delayed()).id.slice(0, 8)];
  for (const line of [`${id} .* slow\n`, "default +<b>hot</b>.u.1b.*%\n", "default +large +293\\.. KiB", `http GET .* peer ${id}: `]) assert.match(text, new RegExp(line));
  assert.equal(JSON.parse(top("-o", "json")).hotKeys[0].key, HOT);
});

test("the console names all three, and links to the keys", () =>
  withPage(browser, cluster.url, async (page) => {
    const { machine, id } = await delayed();
    await page.show("top");
    await shows(page, "[aria-label=Nodes] tr", `${machine}${id.slice(0, 8)}Slow`);
    await shows(page, "[aria-label='Hottest keys'] a", "<b>hot</b>\\x1b[31m");
    await shows(page, "[aria-label='Slow requests'] td", `Peer ${machine}`);
    assert.doesNotMatch(await page.innerText("main"), /secret/);
    await page.click("[aria-label='Largest keys'] a");
    await shows(page, "h1", "large");
  }));
