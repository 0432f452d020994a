// The journal of the Redis databases of mode `serial`, in the browser and in `kvasir status`.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { after, before, test } from "node:test";
import { KVASIR, shows, startBrowser, startCluster, until, withPage } from "./harness.js";

let browser, cluster;
before(async () => {
  [browser, cluster] = [await startBrowser(), await startCluster()];
});
after(() => Promise.all([browser?.close(), cluster?.stop()]));

const kvasir = (...words) => execFileSync(KVASIR, [...words, "--server", cluster.http(0)], { encoding: "utf8" });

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
