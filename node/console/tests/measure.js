// node tests/measure.js NODES KEYS: the time to each view, and the CPU time that an open console costs. Linux only.

import { readFileSync, readdirSync } from "node:fs";
import { connect } from "node:net";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { keyView, openPage, shows, startBrowser, startCluster } from "./harness.js";

const [nodes, keys] = process.argv.slice(2).map(Number);
const LOAD_MS = 120_000;
const WINDOW_MS = 20_000;
const [browser, cluster] = [await startBrowser(), await startCluster([], ["--nodes", nodes])];
const threads = (pid) => readdirSync(`/proc/${pid}/task`).map((thread) => `/proc/${pid}/task/${thread}`);
const pids = threads(cluster.pid).flatMap((thread) => readFileSync(`${thread}/children`, "utf8").split(" ").filter(Boolean));
const cpuMs = (pid) => threads(pid).reduce((sum, thread) => sum + parseInt(readFileSync(`${thread}/schedstat`, "utf8")) / 1e6, 0);

let loaded = 0;

/** Pipelines of 1,000 `SET`s, until there are so many keys or the time is up. */
async function load(until) {
  const socket = connect(cluster.redisPort, "127.0.0.1");
  const replies = createInterface({ input: socket })[Symbol.asyncIterator]();
  for (const end = Date.now() + LOAD_MS; loaded < until && Date.now() < end; ) {
    const first = (loaded += 1000) - 1000;
    for (let isStored = false; !isStored; ) {
      socket.write(Array.from({ length: 1000 }, (_, at) => `SET key/${first + at} 0123456789\r\n`).join(""));
      isStored = true;
      for (let at = 0; at < 1000; at++) isStored = (await replies.next()).value === "+OK" && isStored;
    }
  }
  socket.destroy();
}

/** From navigation in a fresh profile until the content is in the page, by the page's own clock. */
async function timeViews() {
  for (const [view, text] of [["", "Your data is"], ["ring", "Owners"], ["buckets", "redis-0"], ["bucket?bucket=redis-0", "50 keys"], [keyView("redis-0", "key/7"), "Position"]]) {
    const times = [];
    for (let turn = 0; turn < 5; turn++) {
      const page = await openPage(browser, cluster.url);
      await page.addInitScript((text) => {
        const look = () => document.body?.textContent.includes(text) && (window.shownAt ??= performance.now());
        new MutationObserver(look).observe(document, { childList: true, characterData: true, subtree: true });
      }, text);
      await page.show(view);
      times.push(Math.round(await (await page.waitForFunction(() => window.shownAt)).jsonValue()));
      await page.context().close();
    }
    console.log(`${loaded} keys, #/${view}: ${times.sort((a, b) => a - b).join(" ")} ms`);
  }
}

async function cpuShare(label) {
  const before = pids.map(cpuMs);
  await sleep(WINDOW_MS);
  console.log(`${label}: ${pids.map((pid, at) => ((100 * (cpuMs(pid) - before[at])) / WINDOW_MS).toFixed(2)).join(" ")} % of a core, by node`);
}

try {
  await fetch(`${cluster.http(0)}/v1/buckets/redis-0`, { method: "PUT", body: '{"mode": "redis", "durability": "memory"}' });
  await load(1000);
  await timeViews();
  await Promise.all([1, 2, 3, 4].map(() => load(keys)));
  // Flushes and compactions end.
  await sleep(WINDOW_MS);
  await timeViews();
  for (let turn = 0; turn < 2; turn++) {
    await cpuShare("closed");
    const page = await openPage(browser, cluster.url);
    await page.show("");
    await shows(page, "h1", "Your data is");
    await cpuShare("open");
    await page.context().close();
  }
} finally {
  await Promise.all([browser.close(), cluster.stop()]);
}
