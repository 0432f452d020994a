// Keys whose owners are all down, in the browser. With one replica on two nodes, one is the fallback node of the other.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { keyView, shows, startBrowser, startCluster, until, withPage } from "./harness.js";

let browser, cluster, key;
before(async () => {
  [browser, cluster] = [await startBrowser(), await startCluster([], ["--nodes", "2", "--n", "1"])];
  const keys = Array.from({ length: 40 }, (_, number) => `key${number}`);
  await cluster.put(keys.map((key) => ({ key, value: "v" })));
  await cluster.type("kill 1", /was killed/);
  const { answeredBy } = await cluster.status();
  key = await until(() => "a key without an owner", async () => {
    for (const key of keys) {
      const { owners } = await (await fetch(new URL(`../v1/owners?bucket=default&key=${key}`, cluster.url))).json();
      if (owners.every(({ node }) => node !== answeredBy)) return key;
    }
  });
});
after(() => Promise.all([browser?.close(), cluster?.stop()]));

// The browser itself logs each response with status 503.
const onPage = (name, body) => test(name, () => withPage(browser, cluster.url, body, /status of 503/));

onPage("a bucket whose owners do not respond is not shown as empty", async (page) => {
  await page.show("bucket?bucket=other");
  await shows(page, "footer", /The listing failed|there may be more/);
  await shows(page, "[role=alert]", /Cannot list the keys|This list is incomplete/);
  assert.doesNotMatch(await page.innerText("main"), /is empty|end of the list/);
});

onPage("a key whose owners do not respond is not shown as absent, and a fallback replica's value is marked", async (page) => {
  await page.show(keyView("default", key));
  await shows(page, "[role=alert]", /Cannot read the key|It is unknown whether the key has a value/);
  assert.doesNotMatch(await page.innerText("main"), /has no value/);
  await cluster.put([{ key, value: "meanwhile" }]);
  await page.reload();
  await shows(page, ".notice", "may be outdated");
  await shows(page, "pre", "meanwhile");
});
