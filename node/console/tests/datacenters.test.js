// Two data centers in the browser, before and after one is lost. Even nodes are in dc1, odd ones in dc2.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { keyView, shows, showsNextStep, startBrowser, startCluster, withPage } from "./harness.js";

let browser, cluster;
before(async () => {
  [browser, cluster] = [await startBrowser(), await startCluster([], ["--nodes", "4", "--datacenters", "2"])];
  await cluster.put([{ key: "cart", value: "milk" }]);
});
after(() => Promise.all([browser?.close(), cluster?.stop()]));

const onPage = (name, body) => test(name, () => withPage(browser, cluster.url, body));

onPage("the overview says what would stop without each data center, and how to avoid that", async (page) => {
  await page.show("");
  for (const { name, ifLost } of (await cluster.status()).datacenters) {
    await shows(page, ".site", `${name}Up2 of 2 nodes up · 2 replicas per key`);
    await shows(page, ".site", ifLost.sentence);
    await shows(page, ".remedies", ifLost.advice.replaceAll("`", ""));
  }
});

onPage("the ring and a key's replicas are grouped by data center", async (page) => {
  await page.show("ring");
  await shows(page, ".owners", /dc1.*dev-0.*dev-2.*dc2.*dev-1.*dev-3/);
  await shows(page, "#tracks", "2 in dc1, 2 in dc2");
  await page.press("#dial", "ArrowRight");
  await shows(page, "#partition", /dc1(.dev-[02]){2}dc2(.dev-[13]){2}/);
  await page.show(keyView("default", "cart"));
  for (const node of [0, 1, 2, 3]) await shows(page, "tr", new RegExp(`dev-${node}\\w{8}dc${1 + (node % 2)}In sync`));
});

onPage("a witness is shown as one", async (page) => {
  const json = await cluster.status();
  json.nodes.push({ ...json.nodes[0], id: "0".repeat(32), machine: "arbiter", datacenter: "dc3", partitions: 0, owned: 0 });
  json.datacenters.push({ name: "dc3", replicas: 0, members: 1, membersUp: 1, ifLost: { stops: [], sentence: "nothing stops" } });
  await page.route("**/v1/status", (route) => route.fulfill({ json }));
  await page.show("");
  await shows(page, ".site", /dc3Up.*Witness, no data/);
  await page.show("ring");
  await shows(page, ".owners", /dc3Witness, no data.arbiter/);
  assert.doesNotMatch(await page.innerText("#tracks"), /dc3/);
});

onPage("a data center that is down is named, with the advice of kvasir status", async (page) => {
  await page.setViewportSize({ width: 360, height: 700 });
  await page.show("");
  await cluster.type("kill 1", /was killed/);
  await shows(page, ".site", "dc2Partly down1 of 2");
  await cluster.type("kill 3", /was killed/);
  await shows(page, ".site", "dc2Down0 of 2");
  await shows(page, "#verdict p", "dc2");
  await showsNextStep(page, cluster);
  assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 360);
});
